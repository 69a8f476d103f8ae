-- The format of a mark, and the histories that it leads through.
--
-- A mark has a history's creation id, the offset after which its messages wait, and the log id. If histories of this name were deleted
-- while messages waited, it continues with the bytes that those hold and an entry for each, oldest first.
-- The feed copies the deleted histories and then the current one, so the records of a name stay in order.
local MARK, DELETION = '>ddd', '>dddd'

local function load_mark(hash, key)
  local stored = redis.call('HGET', hash, key)
  if not stored then
    return nil
  end
  local mark = {deletions = {}}
  mark.creation, mark.offset, mark.log = struct.unpack(MARK, stored)
  for at = 33, #stored, 32 do
    local creation, log, last, held_bytes = struct.unpack(DELETION, stored, at)
    mark.deletions[#mark.deletions + 1] = {creation = creation, log = log, last = last, held_bytes = held_bytes}
  end
  return mark
end

local function store_mark(hash, key, mark)
  local entries, held_bytes = {}, 0
  for index, deletion in ipairs(mark.deletions) do
    entries[index] = struct.pack(DELETION, deletion.creation, deletion.log, deletion.last, deletion.held_bytes)
    held_bytes = held_bytes + deletion.held_bytes
  end
  local rest = #entries > 0 and struct.pack('>d', held_bytes) .. table.concat(entries) or ''
  redis.call('HSET', hash, key, struct.pack(MARK, mark.creation, mark.offset, mark.log) .. rest)
end

-- The key of a deleted history. Its header has the number of marks that need it, in place of its bytes.
local function deleted_key(key, creation)
  return string.format('%s:deleted:%.0f', key, creation)
end

-- UNLINK frees a long list in the background, but only feeds require that permission.
local function remove_list(key)
  if redis.acl_check_cmd('UNLINK', key) then
    redis.call('UNLINK', key)
  else
    redis.call('LTRIM', key, 1, 0)
  end
end
