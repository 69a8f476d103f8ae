-- Refuses to run on a replica, and sets `replication_id`.
local refusal = check_primary()
if refusal then
  return refusal
end
