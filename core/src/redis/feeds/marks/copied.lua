-- Advances the marks in the hash KEYS[1], removes those that reach the end, and trims the rows that they have held. The histories follow
-- in KEYS, and then the hashes of their other feeds. The arguments of each history are its log id when it was read or -1 if it was gone,
-- the log id and offset up to which the feed has it, and its limits.
-- Returns how many messages of each still wait, as far as that is known.
local ARGUMENTS = 4
local marks, count, results = KEYS[1], #ARGV / ARGUMENTS, {}
local hashes = {marks, unpack(KEYS, count + 2)}

-- Moves a mark to the start of the next history with this name. Returns false if there is none with a message.
local function enter_next(key, mark)
  local history = mark.deletions[1] or open_history(key)
  if not history or history.last == 0 then
    return false
  end
  mark.creation, mark.offset = history.creation, 0
  history = open_marked(key, mark)
  mark.log = history.generations == '' and history.log or struct.unpack(GENERATION, history.generations)
  return true
end

local function advance(key, mark, history, is_deleted, read_log, log, offset)
  -- A failover since the read may have lost the records too, so they are copied again. A former owner must not move the mark back.
  if read_log ~= (history and history.log or -1) or offset < mark.offset then
    return 1
  end
  -- At the end of an earlier generation, the feed still needs its gap, unless it has the end of a stream.
  if history and (offset < history.last or log ~= history.log and not history.is_closed) then
    mark.offset, mark.log = offset, log
    store_mark(marks, key, mark)
    return math.max(1, history.last - offset)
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

for index = 1, count do
  local key, at = KEYS[index + 1], ARGUMENTS * (index - 1)
  local mark = load_mark(marks, key)
  results[index] = 0
  if mark then
    local history, is_deleted = open_marked(key, mark, ARGV[at + 4])
    results[index] = advance(key, mark, history, is_deleted, tonumber(ARGV[at + 1]), tonumber(ARGV[at + 2]), tonumber(ARGV[at + 3]))
    if history and not is_deleted then
      history.trim(hashes)
    end
  end
end
return results
