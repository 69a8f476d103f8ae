-- Erases a history with the positions of its webhooks, and returns whether it existed.
-- Its idempotency keys expire, and match no later history.
local key, positions = KEYS[1], KEYS[2]
if redis.acl_check_cmd('UNLINK', positions) then
  redis.call('UNLINK', positions)
end
if redis.call('LLEN', key) == 0 then
  return 0
end
local denial = check_wildcards()
if denial then
  return denial
end
notify_removal()
-- UNLINK frees a long list in the background, but 0.4.0 did not need that permission.
if redis.acl_check_cmd('UNLINK', key) then
  redis.call('UNLINK', key)
else
  redis.call('LTRIM', key, 1, 0)
end
return 1
