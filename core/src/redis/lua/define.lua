-- Changes the hash of definitions, and notifies the relays. A channel's value is "REVISION KIND BODY". The revision is the engine's
-- time of the change in milliseconds, and the kind is "feed", "webhooks" or "deleted". A second hash repeats the values without
-- their bodies, so that counting them is cheap.
-- A change returns WRITTEN or CHANGED_MEANWHILE with the stored value, or FULL.
local WRITTEN, CHANGED_MEANWHILE, FULL = 0, 1, 2
local key, kinds, operation, deletions_max = KEYS[1], KEYS[2], ARGV[1], tonumber(ARGV[2])
if not redis.acl_check_cmd('SPUBLISH', key, '') then
  return redis.error_reply('WRS the user may not run SPUBLISH on the channel')
end

local function parse(value)
  local revision, kind = string.match(value or '', '^(%d+) (%l+) ')
  return tonumber(revision or 0), kind
end

local function write(name, value)
  redis.call('HSET', key, name, value)
  redis.call('HSET', kinds, name, string.match(value, '^%d+ %l+ '))
  redis.call('SPUBLISH', key, name .. ' ' .. value)
end

local function list(wanted)
  local found, cursor = {}, '0'
  local seen = {}
  repeat
    local page = redis.call('HSCAN', kinds, cursor, 'COUNT', 4096)
    cursor = page[1]
    for at = 1, #page[2], 2 do
      local name = page[2][at]
      local revision, kind = parse(page[2][at + 1])
      if kind == wanted and not seen[name] then
        seen[name], found[#found + 1] = true, {name = name, revision = revision}
      end
    end
  until cursor == '0'
  return found
end

-- A deletion is recorded so that no relay writes the definition back. The relays keep the same number of them.
local function remove_old_deletions()
  local deletions = list('deleted')
  table.sort(deletions, function(one, other) return one.revision > other.revision end)
  for index = deletions_max + 1, #deletions do
    redis.call('HDEL', key, deletions[index].name)
    redis.call('HDEL', kinds, deletions[index].name)
  end
end

if operation == 'restore' then
  for at = 3, #ARGV, 2 do
    if parse(ARGV[at + 1]) > parse(redis.call('HGET', key, ARGV[at])) then
      write(ARGV[at], ARGV[at + 1])
    end
  end
  remove_old_deletions()
  return 1
end

local name, base, kind, kind_max, body = ARGV[3], tonumber(ARGV[4]), ARGV[5], tonumber(ARGV[6]), ARGV[7]
local stored = redis.call('HGET', key, name)
local revision, stored_kind = parse(stored)
if revision > base then
  return {CHANGED_MEANWHILE, stored}
end
if kind == 'feed' and stored_kind ~= kind then
  -- Without HSETNX, every publish to a source would fail.
  if not (redis.acl_check_cmd('HSETNX', key, '', '') and redis.acl_check_cmd('UNLINK', key)) then
    return redis.error_reply('WRS a feed needs a user who may run HSETNX and UNLINK')
  end
end
if kind ~= 'deleted' and stored_kind ~= kind and #list(kind) >= kind_max then
  return {FULL}
end
local clock = redis.call('TIME')
revision = math.max(base + 1, clock[1] * 1000 + math.floor(clock[2] / 1000))
local value = string.format('%.0f %s ', revision, kind) .. body
write(name, value)
if kind == 'deleted' then
  remove_old_deletions()
end
return {WRITTEN, value}
