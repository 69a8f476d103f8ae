-- Reads the messages after the marks of the histories in KEYS[2..], until it has ARGV[1] bytes. With 0, it only counts them.
-- Returns a list for each history that it has reached. That is empty without a mark. Otherwise it has the mark's log id and offset.
-- Unless the history is gone, it continues with the log id, the last offset, the earlier generations, the offset before the rows, and
-- the rows.
local ROWS_PER_CALL = 16
local marks, bytes_max, size, results = KEYS[1], tonumber(ARGV[1]), 0, {}

local function read(history, before)
  local rows = {}
  while before + #rows < history.last and size < bytes_max do
    local from = before + #rows + 1 - history.list_start
    local count = math.min(ROWS_PER_CALL, history.last - before - #rows)
    for _, row in ipairs(redis.call('LRANGE', history.key, from, from + count - 1)) do
      if size < bytes_max then
        rows[#rows + 1], size = row, size + #row
      end
    end
  end
  return #rows > 0 and history.join('', rows) or ''
end

for index = 2, #KEYS do
  local mark, result = load_mark(marks, KEYS[index]), {}
  local history = mark and open_marked(KEYS[index], mark)
  if history then
    local before = math.max(mark.offset, history.list_start - 1)
    result = {mark.log, mark.offset, history.log, history.last, history.generations, before, read(history, before)}
  elseif mark then
    result = {mark.log, mark.offset}
  end
  results[#results + 1] = result
  if size >= bytes_max and bytes_max > 0 then
    break
  end
end
return results
