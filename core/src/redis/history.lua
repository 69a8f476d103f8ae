-- Loads a history. It is one list: a row for each message, and then the header.
-- A row starts with its time and the sizes of all earlier messages. The rest comes from the relay.
local ROW, HEADER = '>dd', '>dddddB'
local key = KEYS[1]
local size_max, bytes_max, ttl = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
local expiry, random_id = ARGV[4], tonumber(ARGV[5])

local replication_id = read_replication_id()
if not replication_id then
  return redis.error_reply(NO_REPLICATION_ID)
end

local creation, log, last, bytes, last_time, closed = random_id, random_id, 0, 0, 0, 0
local stored_header, is_reset = redis.call('LINDEX', key, -1), true
if stored_header then
  local rest
  creation, log, last, bytes, last_time, closed, rest = struct.unpack(HEADER, stored_header)
  -- Under another replication id, the list may lack messages whose cursors were handed out.
  is_reset = string.sub(stored_header, rest) ~= replication_id
  if is_reset then
    log = random_id
  end
end
-- The offset of the first row.
local first = stored_header and last + 2 - redis.call('LLEN', key) or 1
local clock = redis.call('TIME')
local now = math.max(last_time, clock[1] * 1000 + math.floor(clock[2] / 1000))

-- Adds rows, and writes the header after them.
local function store(rows)
  rows[#rows + 1] = struct.pack(HEADER, creation, log, last, bytes, last_time, closed) .. replication_id
  if stored_header then
    redis.call('LSET', key, -1, rows[1])
  end
  for from = stored_header and 2 or 1, #rows, 1000 do
    redis.call('RPUSH', key, unpack(rows, from, math.min(from + 999, #rows)))
  end
  rows[#rows] = nil
end

-- Returns the first offset from `low` that matches, or `high`. All later ones must match too.
local function search(low, high, matches)
  local stride = 0
  while low < high do
    local probe = low + math.min(stride, math.floor((high - low) / 2))
    if matches(struct.unpack(ROW, redis.call('LINDEX', key, probe - first))) then
      high = probe
    else
      low = probe + 1
    end
    stride = math.max(1, stride * 2)
  end
  return low
end

-- Applies the retention, which never removes the end of a stream, and renews the expiry.
local function trim()
  local removable_end = last + 1 - closed
  local kept = search(math.max(first, removable_end - size_max), removable_end, function(time, bytes_before)
    return bytes - bytes_before <= bytes_max and now < time + ttl
  end)
  if kept > first then
    redis.call('LTRIM', key, kept - first, -1)
    first = kept
  end
  redis.call('PEXPIRE', key, expiry)
end

-- Concatenates rows, each after its length.
local function join(rows)
  local parts = {}
  for index, row in ipairs(rows) do
    parts[2 * index - 1], parts[2 * index] = struct.pack('>I4', #row), row
  end
  return table.concat(parts)
end
