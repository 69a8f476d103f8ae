-- The end of the function `open_history` in `calls.rs`.
load_history(name, packed_limits or struct.pack(LIMITS, 0, 0, 0, 0, 0, '0', '0'))
if not stored_header then
  return nil
end
locate()
local history = {creation = creation, log = log, last = last, list_start = list_start, key = key, join = join, trim = trim}
history.generations = string.sub(lineage, GENERATIONS_AT)
history.is_closed = closed == 1

-- One mark less needs this deleted history.
function history.release()
  bytes = bytes - 1
  if bytes > 0 then
    redis.call('LSET', key, '-1', header())
  else
    remove_list(key)
  end
end
return history
