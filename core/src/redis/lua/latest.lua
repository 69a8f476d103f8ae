-- Reads the latest message of each history in KEYS, and removes the names of those without one from the two sets (watch.lua), which
-- are the last keys. It declares no flags, so that it also runs on a primary that refuses writes.
--
-- The result is published on the relay's own topic, so that it keeps its place among the notifications of new messages. It has the
-- request's serial, the number of histories that were examined, and for each message its history's index, its cursor and its row.
local ROW = '>dd'
local topic, serial, ttl, bytes_max = ARGV[1], tonumber(ARGV[2]), tonumber(ARGV[3]), tonumber(ARGV[4])
-- Another relay may still serve a message that has expired for this one.
local highest_ttl = tonumber(ARGV[5])
local clock = redis.call('TIME')
local now = clock[1] * 1000 + math.floor(clock[2] / 1000)

-- Returns the latest message of a history with the cursor before it, in the format of history.lua. Without one, the second result
-- says whether another relay has one.
local function latest(key)
  local tail = redis.call('LRANGE', key, '-2', '-1')
  if #tail < 2 then
    return nil
  end
  local _, log, last, _, _, closed = decode_header(tail[2])
  local row = closed == 0 and tail[1] or redis.call('LINDEX', key, -3)
  local age = row and now - struct.unpack(ROW, row)
  if not row or age >= ttl then
    return nil, row and age < highest_ttl
  end
  return struct.pack('>ddI4', log, last - closed - 1, #row) .. row
end

local values, empty, bytes, examined = {}, {}, 0, 0
while examined < #KEYS - 2 and bytes < bytes_max do
  examined = examined + 1
  local value, is_served_elsewhere = latest(KEYS[examined])
  if value then
    values[#values + 1], bytes = struct.pack('>I4I4', examined - 1, #value) .. value, bytes + #value
  elseif not is_served_elsewhere then
    empty[#empty + 1] = string.match(KEYS[examined], '{([^{]*)}$')
  end
end
-- If the primary refuses this, a later snapshot removes them.
if #empty > 0 then
  redis.pcall('ZREM', KEYS[#KEYS], unpack(empty))
  redis.pcall('ZREM', KEYS[#KEYS - 1], unpack(empty))
end
redis.call('SPUBLISH', topic, struct.pack('>dI4', serial, examined) .. table.concat(values))
return examined
