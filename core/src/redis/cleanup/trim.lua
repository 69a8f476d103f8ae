-- Trims a history without renewing its expiry.
if stored_header then
  locate()
  trim()
end
return 1
