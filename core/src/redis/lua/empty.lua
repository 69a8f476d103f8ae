-- Creates histories without a message, in scripts that must also run on a primary that is full or refuses writes.
local EMPTY_EXPIRY = '600000'

-- Returns false if the primary refuses the write. The script continues without it.
local function try_write(...)
  local reply = redis.pcall(...)
  local code = type(reply) == 'table' and reply.err and string.match(reply.err, '^%u*')
  if code and code ~= 'OOM' and code ~= 'NOREPLICAS' and code ~= 'MISCONF' then
    error(reply)
  end
  return not code
end

-- Readers must leave memory for publishers. INFO costs as much as the rest of a read, so a call runs it at most once, and not at all if
-- the relay has just found `ample_memory` (1 or 0).
local has_room
local function has_room_for_empty(ample_memory)
  if ample_memory == 0 and has_room == nil then
    local EMPTY_MEMORY_SHARE = 0.75
    local memory = redis.call('INFO', 'memory')
    local used, limit = string.match(memory, '\nused_memory:(%d+)'), string.match(memory, '\nmaxmemory:([1-9]%d*)')
    has_room = not (used and limit) or tonumber(used) < tonumber(limit) * EMPTY_MEMORY_SHARE
  end
  return ample_memory == 1 or has_room
end

-- Returns whether the history was created.
local function create_empty(ample_memory)
  if not (has_room_for_empty(ample_memory) and try_write('RPUSH', key, header())) then
    return false
  end
  redis.call('PEXPIRE', key, EMPTY_EXPIRY)
  return true
end
