-- Loads a history. It is one list: a row for each message, and then the header.
-- A row starts with its time and the sizes of all earlier messages. The rest comes from the relay.
local ROW, HEADER, LOG_IDS = '>dd', '>dddddB', 62 ^ 8
local key = KEYS[1]
local size_max, bytes_max, ttl = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
-- `context` has a random id, and the bytes that marks may hold. Most calls need neither, so it is parsed on demand.
local expiry, context, CONTEXT = ARGV[4], ARGV[5], '^(%d+) (%d+)'

-- A log id that every call under this replication id computes alike, so that a read can use it without storing it.
local function derive_log(text)
  return math.fmod(tonumber('0x' .. string.sub(redis.sha1hex(replication_id .. text), 1, 13)), LOG_IDS)
end

local creation, log, last, bytes, last_time, closed = 0, 0, 0, 0, 0, 0
local stored_header, is_reset = redis.call('LINDEX', key, '-1'), true
if stored_header then
  local rest
  creation, log, last, bytes, last_time, closed, rest = struct.unpack(HEADER, stored_header)
  -- Under another replication id, the list may lack messages whose cursors were handed out.
  is_reset = string.sub(stored_header, rest) ~= replication_id
  if is_reset then
    log = derive_log(struct.pack('>d', log))
  end
else
  creation = tonumber((string.match(context, CONTEXT)))
  log = creation
end
local now = math.max(last_time, read_clock())

-- The offset of the first row. It is known after `locate`, which takes the length of the list if the caller has it.
local list_start = 1
local function locate(length)
  list_start = (length or stored_header) and last + 2 - (length or redis.call('LLEN', key)) or 1
end

local function header()
  return struct.pack(HEADER, creation, log, last, bytes, last_time, closed) .. replication_id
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

-- Returns the first offset that the retention keeps, and the sizes of all messages before it. It never removes the end of a stream.
-- The list can have older rows, which readers skip.
local function first_kept()
  local removable_end, bytes_removed = last + 1 - closed, bytes
  local first = search(math.max(list_start, removable_end - size_max), removable_end, function(time, bytes_before)
    local is_kept = bytes - bytes_before <= bytes_max and now < time + ttl
    bytes_removed = is_kept and bytes_before or bytes_removed
    return is_kept
  end)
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
