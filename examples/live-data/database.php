<?php
function query(string $sql, ...$values): array {
    static $database = new PDO('sqlite:' . __DIR__ . '/deals.db');
    $statement = $database->prepare($sql);
    $statement->execute($values);
    return $statement->fetchAll(PDO::FETCH_ASSOC);
}

query('CREATE TABLE IF NOT EXISTS deals (tenant TEXT, id TEXT, name TEXT, stage TEXT,
    version INTEGER DEFAULT 1, published INTEGER DEFAULT 0, PRIMARY KEY (tenant, id))');
