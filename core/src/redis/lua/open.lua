-- Reports whether a history exists, and creates an absent one if ARGV[6] is 1 and the engine has room. It never changes an existing
-- history, so asking about a channel does not keep it from expiring.
-- Unless the result is ABSENT, the log id, the last offset, whether it is closed, and the retained messages and bytes follow.
local ABSENT, EXISTS, CREATED = 0, 1, 2
if not stored_header then
  return ARGV[6] == '1' and create_empty() and {CREATED, log, 0, 0, 0, 0} or {ABSENT}
end

locate()
local first, retained_bytes = first_kept(), 0
if first <= last then
  local _, bytes_before = struct.unpack(ROW, redis.call('LINDEX', key, first - list_start))
  retained_bytes = bytes - bytes_before
end
-- The end of a stream has an offset, but is not a message.
return {EXISTS, log, last, closed, last + 1 - first - closed, retained_bytes}
