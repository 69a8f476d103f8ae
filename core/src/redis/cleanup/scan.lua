-- One step of SCAN, with a cursor, a count and the prefix of all keys. Returns the next cursor, and the keys that may be histories,
-- deleted histories or marks. Returns an empty list if the user may not run SCAN, which leaves no entry in the ACL log.
local cursor, count, prefix = ARGV[1], ARGV[2], ARGV[3]
local is_known, is_allowed = pcall(redis.acl_check_cmd, 'SCAN', '0')
if not (is_known and is_allowed) then
  return {}
end
local page, found = redis.call('SCAN', cursor, 'COUNT', count), {}
for _, key in ipairs(page[2]) do
  local is_wanted = string.sub(key, -1) == '}' or string.find(key, '}:deleted:', 1, true) or string.find(key, '}:marks:', 1, true)
  if is_wanted and string.sub(key, 1, #prefix) == prefix then
    found[#found + 1] = key
  end
end
return {page[1], found}
