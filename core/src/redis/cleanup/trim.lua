-- Trims a history without renewing its expiry. Returns how many messages it has removed.
if not stored_header then
  return 0
end
locate()
return trim()
