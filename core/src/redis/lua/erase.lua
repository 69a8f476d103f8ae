-- Erases a history with the positions of its webhooks, and returns whether it existed.
-- Its idempotency keys expire, and match no later history. The rows that its marks hold stay under another key until they are copied.
load_history(KEYS[1], ARGV[1])
local positions, marks, sets = KEYS[2], find_further_keys(2, #KEYS)
marks = marks or {}
-- A mark lists at most this many deletions. Further ones only add to the count of a last entry, which is a gap for the feed.
local DELETIONS_MAX, NO_CREATION = 100, -1
if redis.acl_check_cmd('UNLINK', positions) then
  redis.call('UNLINK', positions)
end
if not stored_header then
  return 0
end
if sets then
  local denial = open_wildcards(sets)
  if denial then
    return denial
  end
  notify_removal()
end

local waiting, readers = {}, 0
for _, hash in ipairs(marks) do
  local mark = last > 0 and load_mark(hash, key)
  waiting[hash] = mark
  readers = readers + (mark and #mark.deletions < DELETIONS_MAX and 1 or 0)
end

locate()
local first, held_bytes = first_held(last + 1, bytes, marks)
local new_key = deleted_key(key, creation)
-- RENAME fails without that permission, and while Redis Cluster moves the slot.
if readers > 0 and held_bytes > 0 and not redis.pcall('RENAME', key, new_key).err then
  bytes = readers
  redis.call('LTRIM', new_key, first - list_start, '-1')
  redis.call('LSET', new_key, '-1', header())
else
  held_bytes = 0
  remove_list(key)
end

for _, hash in ipairs(marks) do
  local mark = waiting[hash]
  if mark then
    local deletions = mark.deletions
    if #deletions < DELETIONS_MAX then
      deletions[#deletions + 1] = {creation = creation, log = log, last = last, held_bytes = held_bytes}
    elseif deletions[#deletions].creation == NO_CREATION then
      deletions[#deletions].last = deletions[#deletions].last + last
    else
      deletions[#deletions + 1] = {creation = NO_CREATION, log = log, last = last, held_bytes = 0}
    end
    store_mark(hash, key, mark)
  end
end
return 1
