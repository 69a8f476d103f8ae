-- Renews or removes a node's lease, and evicts the nodes that have not renewed theirs.
-- A node's field is "RENEWED vVERSION [nohooks] [rDIGEST [lLIMITS]] JOINED", or the negative time of its stop. A field without a version
-- counts as version 8. Times are the engine's, in milliseconds. The digest is that of the node's retention limits.
-- The limits are stored only while digests differ, and by one node for each digest (`relay_limits.rs`).
-- The empty field is "SINCE REPLICATION_ID": absence counts once a whole lease has passed since then.
-- Returns when the node has joined, whether absence counts, the replication
-- id, and the live and the stopped nodes, each as one string, the lowest protocol version of the live nodes, and those of
-- them that deliver no webhooks. Then follow the digests of the other live nodes, each with its limits, and the time. Both can be ''.
local key = KEYS[1]
local node, lease, stops, version = ARGV[1], tonumber(ARGV[2]), ARGV[3] == 'stop', ARGV[4]
local own_flags = ARGV[5] == '1' and '' or ' nohooks'
local digest, own_limits = ARGV[6], ARGV[7]
local clock = redis.call('TIME')
local now = clock[1] * 1000 + math.floor(clock[2] / 1000)
if stops then
  return redis.call('HSET', key, node, string.format('%.0f', -now))
end

local nodes, times, joined, since, last, cursor = {}, {}, now, now, 0, '0'
local versions, lowest_version, lacks_hooks = {}, tonumber(version), {}
local values, digests, limits = {}, {}, {}
repeat
  local page = redis.call('HSCAN', key, cursor, 'COUNT', 1000)
  local fields = page[2]
  cursor = page[1]
  for at = 1, #fields, 2 do
    local name, value = fields[at], fields[at + 1]
    if name == '' then
      local time, id = string.match(value, '^(%d+) (%x+)$')
      since = id == replication_id and tonumber(time) or now
    elseif not times[name] then
      nodes[#nodes + 1], times[name] = name, tonumber(string.match(value, '^-?%d+') or 0)
      joined = name == node and tonumber(string.match(value, ' (%d+)$') or now) or joined
      last = math.max(last, times[name])
      versions[name] = tonumber(string.match(value, ' v(%d+) ') or 8)
      lacks_hooks[name] = string.find(value, ' nohooks ', 1, true)
      values[name] = value
    end
  end
until cursor == '0'
-- If nobody has renewed for a while, the engine was unreachable or its clock has jumped.
if math.abs(now - last) > lease / 3 or since > now then
  since = now
end

local counts_absence, live, stopped = now - since >= lease, {node}, {}
local without_hooks = own_flags == '' and {} or {node}
for _, name in ipairs(nodes) do
  local time = times[name]
  if name ~= node and now - math.abs(time) >= lease and (counts_absence or time < 0) then
    redis.call('HDEL', key, name)
  elseif name ~= node then
    local list = time < 0 and stopped or live
    list[#list + 1] = name
    lowest_version = time < 0 and lowest_version or math.min(lowest_version, versions[name])
    if time >= 0 then
      local other_digest = string.match(values[name], ' r(%x+) ') or ''
      if not limits[other_digest] then
        digests[#digests + 1] = other_digest
      end
      limits[other_digest] = string.match(values[name], ' l(%S+) ') or limits[other_digest] or ''
    end
    if lacks_hooks[name] then
      without_hooks[#without_hooks + 1] = name
    end
  end
end
local stored_limits = own_limits ~= '' and (limits[digest] or '') == '' and ' l' .. own_limits or ''
local own_field = string.format('%.0f v%s%s r%s%s %.0f', now, version, own_flags, digest, stored_limits, joined)
redis.call('HSET', key, node, own_field, '', string.format('%.0f %s', since, replication_id))

local other_limits = {}
for index, other_digest in ipairs(digests) do
  other_limits[2 * index - 1], other_limits[2 * index] = other_digest, limits[other_digest]
end
return {
  joined, counts_absence and 1 or 0, replication_id, table.concat(live), table.concat(stopped), lowest_version,
  table.concat(without_hooks), other_limits, now,
}
