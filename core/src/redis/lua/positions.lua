-- Changes the hash beside a history in which its webhooks keep their positions. The field "owner" has the token of the relay that
-- delivers them. A claim sets it and returns the hash. A change applies only while it is unchanged, so an earlier owner cannot move a
-- position. After the operation and the token come pairs of a field and its value, which is empty to remove it.
local key, operation, token = KEYS[1], ARGV[1], ARGV[2]
if operation == 'claim' then
  redis.call('HSET', key, 'owner', token)
  return redis.call('HGETALL', key)
end
if redis.call('HGET', key, 'owner') ~= token then
  return 0
end
if operation == 'clear' then
  redis.call('UNLINK', key)
end
for at = 3, #ARGV, 2 do
  if ARGV[at + 1] == '' then
    redis.call('HDEL', key, ARGV[at])
  else
    redis.call('HSET', key, ARGV[at], ARGV[at + 1])
  end
end
return 1
