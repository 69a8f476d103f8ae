-- Loads a history. It is one list: a row for each message, and then the header (`header.lua`).
-- A row starts with its time and the sizes of all earlier messages. The rest comes from the relay.
local ROW = '>dd'

-- The loaded history. A call's histories take turns in these variables, so that it creates the functions on them only once.
-- Each variable that a function captures costs an allocation in every call, so the limits stay packed.
local key, limits, stored_header, creation, log, last, bytes, last_time, closed, lineage, now

-- `Scripts::add_limits` packs the size, bytes and ttl, the bytes that marks may hold, a random id, the key's expiry, and the primary's
-- process at the relay's last probe. Any lowered limits follow (`retentions.rs`).
local LIMITS = '>dddddss'

-- Returns the key's expiry, whether the stored header is outdated, the size, bytes and ttl, and whether lowered limits apply.
-- An absent history has no `now`.
local function load_history(name, packed_limits)
  local size_max, bytes_max, ttl, _, random_id, expiry, process, lowered_at = struct.unpack(LIMITS, packed_limits)
  local is_outdated = false
  key, limits, stored_header = name, packed_limits, redis.call('LINDEX', name, '-1')
  if stored_header then
    creation, log, last, bytes, last_time, closed, lineage, is_outdated = decode_header(stored_header)
    now = math.max(last_time, read_clock())
  else
    creation, log = random_id, derive_log(struct.pack('>d', random_id), process)
    last, bytes, last_time, closed, lineage = 0, 0, 0, 0, ''
    now = nil
  end
  return expiry, is_outdated, size_max, bytes_max, ttl, lowered_at <= #packed_limits
end

local function header()
  return struct.pack(HEADER, creation, log, last, bytes, last_time, closed) .. replication_id .. lineage
end

-- Concatenates a prefix and rows, each after its length.
local function join(prefix, rows)
  if #rows <= 1 then
    return rows[1] and prefix .. struct.pack('>I4', #rows[1]) .. rows[1] or prefix
  end
  local parts = {prefix}
  for index, row in ipairs(rows) do
    parts[2 * index], parts[2 * index + 1] = struct.pack('>I4', #row), row
  end
  return table.concat(parts)
end

