-- Changes the hash of revocations, and notifies the relays. A user's field is "TIME NOT_BEFORE EXPIRES": the engine's time of the
-- change in milliseconds, and two Unix times in seconds. A lift has the NOT_BEFORE 0.
-- Returns the notification of a revocation or lift, 0 if there is nothing to lift, or -1 if the hash is full.
local key, operation, users_max = KEYS[1], ARGV[1], tonumber(ARGV[2])
if not redis.acl_check_cmd('SPUBLISH', key, '') then
  return redis.error_reply('WRS the user may not run SPUBLISH on the channel')
end
local clock = redis.call('TIME')
local seconds = tonumber(clock[1])

local function parse(value)
  local time, not_before, expires = string.match(value or '', '^(%d+) (%d+) (%d+)$')
  if not time or tonumber(expires) <= seconds then
    return 0, 0, 0
  end
  return tonumber(time), tonumber(not_before), tonumber(expires)
end

local function write(user, value)
  redis.call('HSET', key, user, value)
  redis.call('SPUBLISH', key, value .. ' ' .. user)
  return value .. ' ' .. user
end

-- Writes a relay's entry back if the engine has lost it.
local function restore(user, value)
  if parse(value) > parse(redis.call('HGET', key, user)) then
    write(user, value)
  end
end

if operation == 'restore' then
  for at = 3, #ARGV, 2 do
    restore(ARGV[at], ARGV[at + 1])
  end
  return 1
end

-- Each change removes some of the expired entries.
local sample = redis.call('HRANDFIELD', key, 64, 'WITHVALUES')
for at = 1, #sample, 2 do
  if parse(sample[at + 1]) == 0 then
    redis.call('HDEL', key, sample[at])
  end
end

local user = ARGV[3]
restore(user, ARGV[4])
local stored = redis.call('HGET', key, user)
local time, not_before, expires = parse(stored)
if operation == 'lift' and not_before == 0 then
  return 0
elseif operation == 'lift' then
  not_before = 0
elseif not stored and redis.call('HLEN', key) >= users_max then
  return -1
else
  not_before, expires = math.max(not_before, tonumber(ARGV[5])), math.max(expires, tonumber(ARGV[6]))
end
time = math.max(time + 1, seconds * 1000 + math.floor(clock[2] / 1000))
return write(user, string.format('%.0f %.0f %.0f', time, not_before, expires))
