-- Loads a history. It is one list: a row for each message, and then the header.
-- A row starts with its time and the sizes of all earlier messages. The rest comes from the relay.
local ROW, HEADER, LOG_IDS = '>dd', '>dddddB', 62 ^ 8
local key = KEYS[1]
local size_max, bytes_max, ttl = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
local expiry, random_id = ARGV[4], tonumber(ARGV[5])

-- A log id that every call under this replication id computes alike, so that a read can use it without storing it.
local function derive_log(text)
  return math.fmod(tonumber('0x' .. string.sub(redis.sha1hex(replication_id .. text), 1, 13)), LOG_IDS)
end

local creation, log, last, bytes, last_time, closed = random_id, random_id, 0, 0, 0, 0
local stored_header, is_reset = redis.call('LINDEX', key, '-1'), true
if stored_header then
  local rest
  creation, log, last, bytes, last_time, closed, rest = struct.unpack(HEADER, stored_header)
  -- Under another replication id, the list may lack messages whose cursors were handed out.
  is_reset = string.sub(stored_header, rest) ~= replication_id
  if is_reset then
    log = derive_log(struct.pack('>d', log))
  end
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
    if matches(struct.unpack(ROW, redis.call('LINDEX', key, probe - list_start))) then
      high = probe
    else
      low = probe + 1
    end
    stride = math.max(1, stride * 2)
  end
  return low
end

-- Returns the first offset that the retention keeps. It never removes the end of a stream.
local function first_kept()
  local removable_end = last + 1 - closed
  return search(math.max(list_start, removable_end - size_max), removable_end, function(time, bytes_before)
    return bytes - bytes_before <= bytes_max and now < time + ttl
  end)
end

-- Concatenates rows, each after its length.
local function join(rows)
  local parts = {}
  for index, row in ipairs(rows) do
    parts[2 * index - 1], parts[2 * index] = struct.pack('>I4', #row), row
  end
  return table.concat(parts)
end
