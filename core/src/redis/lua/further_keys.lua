-- The keys of a history can end with the hashes of its marks (`marks.lua`), and then the two sets of its wildcards (`watch.lua`).
-- Returns a list of the hashes and the index of the last set in KEYS. Each is nil if the history has none.
local function find_further_keys(first_key, last_key)
  local marks, sets
  if last_key > first_key and string.sub(KEYS[last_key], -9) == ':*}:names' then
    sets, last_key = last_key, last_key - 2
  end
  while last_key > first_key and string.find(KEYS[last_key], '}:marks:', 1, true) do
    marks = marks or {}
    marks[#marks + 1], last_key = KEYS[last_key], last_key - 1
  end
  return marks, sets
end

