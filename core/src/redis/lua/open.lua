-- Reports whether a history exists, and creates an absent one on request if the engine has room. It never changes an existing
-- history, so asking about a channel does not keep it from expiring.
-- Returns doubles. Unless the first is ABSENT, the log id, the last offset, whether it is closed, and the retained messages and bytes follow.
local function open(arguments, at, _, first_key)
  local ABSENT, EXISTS, CREATED, RESULT = 0, 1, 2, '>dddddd'
  load_history(KEYS[first_key], arguments[at])
  local creates, ample_memory, weight = struct.unpack('BBB', arguments[at + 1])
  if weight < weight_of_search() then
    return weight_of_search()
  elseif not stored_header then
    return creates == 1 and create_empty(ample_memory) and struct.pack(RESULT, CREATED, log, 0, 0, 0, 0) or struct.pack('>d', ABSENT)
  end
  locate()
  local first = first_kept()
  -- The end of a stream has an offset, but is not a message.
  return struct.pack(RESULT, EXISTS, log, last, closed, last + 1 - first - closed, bytes - bytes_before_offset(first))
end

