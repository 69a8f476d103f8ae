-- Changes the members of a channel, and notifies the nodes. ARGV has the calling node, and then the changes.
-- Returns whether the set was reset, and 0 for the records of a feed.
local rows, notification = KEYS[1], {'C'}
local is_reset = open_rows(rows, ARGV[1])
for at = 2, #ARGV do
  local row = apply(rows, ARGV[at])
  if row then
    notification[#notification + 1] = struct.pack('>I4', #row) .. row
  end
end
if #notification > 1 then
  redis.call('SPUBLISH', rows, table.concat(notification))
end
return {is_reset and 1 or 0, 0}
