-- Trims a history without renewing its expiry. Returns how many messages it has removed.
-- The hashes of its marks follow it in KEYS.
load_history(KEYS[1], ARGV[1])
if not stored_header then
  return 0
end
locate()
return trim({unpack(KEYS, 2)})
