-- Tells the wildcards of a namespace about a change of the loaded history.
--
-- A namespace with wildcards has two sorted sets of the channels that have a message: by name for snapshots, and by the time at which
-- the newest message expires.
local names_key, expiries_key, wildcard_topic, channel_name

-- Selects the sets that end at an index of KEYS, and returns an error if the user lacks a permission. Call it before the first write,
-- because Redis does not roll back.
local function open_wildcards(sets)
  names_key, expiries_key = KEYS[sets], KEYS[sets - 1]
  wildcard_topic, channel_name = string.sub(names_key, 1, -6) .. 'changes', string.match(key, '{([^{]*)}$')
  local is_allowed = redis.acl_check_cmd('ZADD', names_key, '0', '')
    and redis.acl_check_cmd('ZREM', names_key, '') and redis.acl_check_cmd('ZRANGE', names_key, '0', '0')
    and redis.acl_check_cmd('SPUBLISH', wildcard_topic, '')
  return not is_allowed and redis.error_reply('WRS wildcards need the permissions ZADD, ZRANGE, ZREM and SPUBLISH')
end

local function unlist(...)
  redis.call('ZREM', names_key, ...)
  redis.call('ZREM', expiries_key, ...)
end

local function publish_to_wildcards(notification)
  redis.call('SPUBLISH', wildcard_topic, struct.pack('>I4', #channel_name) .. channel_name .. notification)
end

-- Each new name removes up to two expired ones, so the sets stay small even if nobody takes a snapshot.
local function notify_wildcards(notification, ttl, expiry)
  redis.call('ZADD', expiries_key, now + ttl, channel_name)
  if redis.call('ZADD', names_key, '0', channel_name) == 1 then
    local expired = redis.call('ZRANGE', expiries_key, '-inf', now, 'BYSCORE', 'LIMIT', 0, 2)
    if #expired > 0 then
      unlist(unpack(expired))
    end
  end
  redis.call('PEXPIRE', names_key, expiry)
  redis.call('PEXPIRE', expiries_key, expiry)
  publish_to_wildcards(notification)
end

local function notify_removal()
  unlist(channel_name)
  publish_to_wildcards('')
end

