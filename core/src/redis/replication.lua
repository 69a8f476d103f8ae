local NO_REPLICATION_ID = 'WRS scripts cannot read master_replid from INFO replication'

local function read_replication_id()
  local info = redis.pcall('INFO', 'replication')
  return type(info) == 'string' and string.match(info, 'master_replid:(%x+)')
end
