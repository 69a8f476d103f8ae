-- Removes up to ARGV[1] marks from the hash of a deleted feed, and the deleted histories that only they need. Returns their sources.
local marks = KEYS[1]
local sources = redis.call('HRANDFIELD', marks, ARGV[1])
for _, key in ipairs(sources) do
  -- Opening can fail while the slot moves. It comes before all releases, so that a repeated call releases nothing twice.
  local histories = {}
  for _, deletion in ipairs(load_mark(marks, key).deletions) do
    histories[#histories + 1] = deletion.held_bytes > 0 and open_history(deleted_key(key, deletion.creation)) or nil
  end
  for _, history in ipairs(histories) do
    history.release()
  end
  redis.call('HDEL', marks, key)
end
return sources
