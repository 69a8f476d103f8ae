-- Calls `run` for each history of a call (`batches.rs`), with the ranges of its arguments and keys.
-- ARGV[1] has the indexes at which these end. The reply has each history's result, or a list with the text of its error.
-- A call for one history has no indexes, and returns its result or error directly.
-- Results are strings or numbers, because the engine takes much longer to convert a table.
local ends = ARGV[1]
if ends == '' then
  return run(ARGV, 2, #ARGV, 1, #KEYS)
end
local replies, first_argument, first_key = {}, 2, 1
for index = 1, #ends / 8 do
  local last_argument, last_key = struct.unpack('>I4I4', ends, 8 * index - 7)
  local is_ok, reply = pcall(run, ARGV, first_argument, last_argument, first_key, last_key)
  replies[index] = type(reply) == 'table' and {reply.err} or is_ok and reply or {tostring(reply)}
  first_argument, first_key = last_argument + 1, last_key + 1
end
return replies
