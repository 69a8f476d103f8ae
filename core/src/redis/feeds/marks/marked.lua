-- Returns the history that a mark is in, and whether it was deleted. If its rows are gone, the result has no key. It is nil if the
-- history has ended without a deletion, so that its last offset is unknown.
local function open_marked(key, mark, limits)
  local deletion = mark.deletions[1]
  if deletion and deletion.creation == mark.creation then
    local history = deletion.held_bytes > 0 and open_history(deleted_key(key, deletion.creation))
    return history or {log = deletion.log, last = deletion.last, list_start = deletion.last + 1, generations = ''}, true
  end
  local history = open_history(key, limits)
  return history and history.creation == mark.creation and history or nil, false
end
