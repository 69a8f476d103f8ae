-- Changes the members of a channel, and notifies the nodes. ARGV has the calling node, and then the changes, each with
-- another id. Additions come first.
-- Returns whether the set was reset, and 0 for the records of a feed.
local rows, notification = KEYS[1], {'C'}
local is_reset, additions, at = open_rows(rows, ARGV[1]), {}, 2

local function take_change()
  local row = remove_old(rows, ARGV[at])
  at = at + 1
  if row then
    notification[#notification + 1] = struct.pack('>I4', #row)
    notification[#notification + 1] = row
  end
  return row
end

while at <= #ARGV and string.sub(ARGV[at], 1, 1) == '+' do
  additions[#additions + 1] = '0'
  additions[#additions + 1] = take_change()
end
if #additions > 0 then
  redis.call('ZADD', rows, unpack(additions))
end
while at <= #ARGV do
  take_change()
end
if #notification > 1 then
  redis.call('SPUBLISH', rows, table.concat(notification))
end
return {is_reset and 1 or 0, 0}
