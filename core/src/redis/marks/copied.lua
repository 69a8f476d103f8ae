-- Advances the marks of the histories in KEYS[2..], and removes those that reach the end. Each has two arguments: the log id that
-- was read or -1 if the history was gone, and the last offset that the feed has. Returns how many messages of each still wait, as far as
-- that is known.
local marks, results = KEYS[1], {}

-- Moves a mark to the start of the next history with this name. Returns false if there is none with a message.
local function enter_next(key, mark)
  local history = mark.deletions[1] or open_history(key)
  if not history or history.last == 0 then
    return false
  end
  mark.creation, mark.offset, mark.log = history.creation, 0, history.log
  return true
end

local function advance(key, log, offset)
  local mark = load_mark(marks, key)
  if not mark then
    return 0
  end
  local history, is_deleted = open_marked(key, mark)
  -- After a failover, the offsets that were read can belong to other messages. A former owner must not move the mark back.
  if log ~= (history and history.log or -1) or offset < mark.offset then
    return 1
  end
  if history and offset < history.last then
    mark.offset, mark.log = offset, log
    store_mark(marks, key, mark)
    return history.last - offset
  end
  if is_deleted then
    table.remove(mark.deletions, 1)
    if history.key then
      history.release()
    end
  end
  if (is_deleted or not history) and enter_next(key, mark) then
    store_mark(marks, key, mark)
    return 1
  end
  redis.call('HDEL', marks, key)
  return 0
end

for index = 2, #KEYS do
  results[index - 1] = advance(KEYS[index], tonumber(ARGV[2 * index - 3]), tonumber(ARGV[2 * index - 2]))
end
return results
