-- Reads up to ARGV[2] rows after the position ARGV[1]. Returns the age of the set in milliseconds, whether more rows may follow, the
-- rows, and whether the set has replaced another one. A read creates nothing. If the set is missing, it tells the subscribed nodes,
-- and returns only their number.
local PAGE_BYTES = 65536
local rows, limit = KEYS[1], tonumber(ARGV[2])
local created = created_at(rows)
if not created then
  return redis.call('SPUBLISH', rows, 'M')
end
local found, page, bytes = redis.call('ZRANGE', rows, '(' .. ARGV[1], '+', 'BYLEX', 'LIMIT', 0, limit + 1), {}, 0
while #page < math.min(limit, #found) and bytes < PAGE_BYTES do
  page[#page + 1] = found[#page + 1]
  bytes = bytes + #page[#page]
end
return {math.max(0, read_clock() - math.floor(created)), #page < #found and 1 or 0, page, created % 1 > 0 and 1 or 0}
