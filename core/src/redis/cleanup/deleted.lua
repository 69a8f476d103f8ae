-- Removes the deleted history KEYS[1], unless a mark in one of the hashes KEYS[2..] lists it. ARGV[1] is its former key.
-- Returns how many messages it has removed.
for index = 2, #KEYS do
  local mark = load_mark(KEYS[index], ARGV[1])
  for _, deletion in ipairs(mark and mark.deletions or {}) do
    if deleted_key(ARGV[1], deletion.creation) == KEYS[1] then
      return 0
    end
  end
end
local messages = math.max(0, redis.call('LLEN', KEYS[1]) - 1)
remove_list(KEYS[1])
return messages
