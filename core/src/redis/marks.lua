-- Part of the append script. After `watch.lua` has taken its keys, the last of KEYS can be
-- hashes of marks, one for each feed of which the history is a source.
-- A mark says that the messages after an offset wait for the feed. It has the history's creation id, that offset, and the log id.
local marks = {}
while #KEYS > 1 and string.find(KEYS[#KEYS], '}:marks:', 1, true) do
  marks[#marks + 1] = table.remove(KEYS)
  -- A script that fails later would leave messages without a mark.
  if not (redis.acl_check_cmd('HSETNX', marks[#marks], '', '') and redis.acl_check_cmd('SPUBLISH', marks[#marks], '')) then
    return redis.error_reply('WRS the user may not run HSETNX and SPUBLISH on the marks of a feed')
  end
end

local function set_marks(before)
  for _, hash in ipairs(marks) do
    if redis.call('HSETNX', hash, key, struct.pack('>ddd', creation, before, log)) == 1 then
      redis.call('SPUBLISH', hash, key)
    end
  end
end
