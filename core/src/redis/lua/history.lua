-- Loads a history. It is one list: a row for each message, and then the header (`header.lua`).
-- A row starts with its time and the sizes of all earlier messages. The rest comes from the relay.
local ROW = '>dd'
local key = KEYS[1]
local size_max, bytes_max, ttl = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
-- `context` has a random id, the bytes that marks may hold, the primary's process at the relay's last probe, and any lowered limits
-- (`retentions.rs`). Most calls need none of them, so it is parsed on demand.
local expiry, context, CONTEXT = ARGV[4], ARGV[5], '^(%d+) (%d+) (%x*)'

local creation, log, last, bytes, last_time, closed, lineage, is_outdated = 0, 0, 0, 0, 0, 0, '', false
local stored_header = redis.call('LINDEX', key, '-1')
if stored_header then
  creation, log, last, bytes, last_time, closed, lineage, is_outdated = decode_header(stored_header)
else
  local random_id, _, process = string.match(context, CONTEXT)
  creation = tonumber(random_id)
  log = derive_log(struct.pack('>d', creation), process)
end
local now = math.max(last_time, read_clock())

-- The offset of the first row. It is known after `locate`, which takes the length of the list if the caller has it.
local list_start = 1
local function locate(length)
  list_start = (length or stored_header) and last + 2 - (length or redis.call('LLEN', key)) or 1
end

local function header()
  return struct.pack(HEADER, creation, log, last, bytes, last_time, closed) .. replication_id .. lineage
end

-- Returns the first offset from `low` that matches, or `high`. All later ones must match too.
local function search(low, high, matches)
  local stride = 0
  while low < high do
    local probe = low + math.min(stride, math.floor((high - low) / 2))
    local time, bytes_before = struct.unpack(ROW, redis.call('LINDEX', key, probe - list_start))
    if matches(time, bytes_before, probe) then
      high = probe
    else
      low = probe + 1
    end
    stride = math.max(1, stride * 2)
  end
  return low
end

-- Applies limits to the messages from `low` and before `high`. `total` has the sizes of all messages before `high`.
-- Returns the first offset that stays, and the sizes of all messages before it.
local function first_within(low, high, total, size_limit, bytes_limit, expired_until)
  local bytes_removed = total
  local first = search(math.max(low, high - size_limit), high, function(time, bytes_before)
    local is_kept = total - bytes_before <= bytes_limit and time > expired_until
    bytes_removed = is_kept and bytes_before or bytes_removed
    return is_kept
  end)
  return first, bytes_removed
end

-- Returns the first offset that the retention keeps, and the sizes of all messages before it. It never removes the end of a stream.
-- The list can have older rows, which readers skip.
local function first_kept()
  local removable_end = last + 1 - closed
  local first, bytes_removed = first_within(list_start, removable_end, bytes, size_max, bytes_max, now - ttl)
  -- Lowered limits apply to the history as it was at their time.
  for at, low_size, low_bytes, low_ttl in string.gmatch(context, ';(%d+) (%d+) (%d+) (%d+)') do
    local later, total = first_within(first, removable_end, bytes, last, bytes, tonumber(at))
    first, bytes_removed = first_within(first, later, total, tonumber(low_size), tonumber(low_bytes), tonumber(at) - tonumber(low_ttl))
  end
  return first, bytes_removed
end

-- Concatenates rows, each after its length.
local function join(rows)
  local parts = {}
  for index, row in ipairs(rows) do
    parts[2 * index - 1], parts[2 * index] = struct.pack('>I4', #row), row
  end
  return table.concat(parts)
end
