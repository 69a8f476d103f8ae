-- Appends to several histories. Each has its number of keys, its number of arguments, and then those.
-- Returns the result of `append.lua` for each, or the text of its error.
local function slice(list, after, count)
  local part = {}
  for index = 1, count do
    part[index] = list[after + index]
  end
  return part
end

local replies, keys_used, arguments_used = {}, 0, 0
while arguments_used < #ARGV do
  local key_count, argument_count = tonumber(ARGV[arguments_used + 1]), tonumber(ARGV[arguments_used + 2])
  local is_ok, reply = pcall(append, slice(KEYS, keys_used, key_count), slice(ARGV, arguments_used + 2, argument_count))
  replies[#replies + 1] = type(reply) == 'table' and reply.err or is_ok and reply or tostring(reply)
  keys_used, arguments_used = keys_used + key_count, arguments_used + 2 + argument_count
end
return replies
