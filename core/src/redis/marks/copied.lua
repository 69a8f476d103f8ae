-- Advances the marks of the histories in KEYS[2..], and removes those that reach the end. Each has two arguments: the log id that
-- was read or -1 if there was no history, and the last offset that the feed has. Returns how many messages of each still wait.
local marks, results = KEYS[1], {}

local function advance(key, log, offset)
  local mark = redis.call('HGET', marks, key)
  if not mark then
    return 0
  end
  local history = open_history(key)
  -- After a failover, the offsets that were read can belong to other messages.
  if log ~= (history and history.log or -1) then
    return 1
  end
  local creation, marked = struct.unpack('>dd', mark)
  -- A former owner must not move the mark back.
  if history and history.creation == creation then
    offset = math.max(offset, marked)
  end
  if not history or offset >= history.last then
    redis.call('HDEL', marks, key)
    return 0
  end
  redis.call('HSET', marks, key, struct.pack('>ddd', history.creation, offset, history.log))
  return history.last - offset
end

for index = 2, #KEYS do
  results[index - 1] = advance(KEYS[index], tonumber(ARGV[2 * index - 3]), tonumber(ARGV[2 * index - 2]))
end
return results
