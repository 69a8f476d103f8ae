<?php
require '../database.php';
require '../wrs.php';

session_start();
$route = "$_SERVER[REQUEST_METHOD] $_SERVER[PATH_INFO]";
$input = json_decode(file_get_contents('php://input'), true);
if ($route === 'POST /login') $_SESSION['user'] = $input['user']; // Replace this with your login.
$user = $_SESSION['user'] ?? '';
$tenant = ['ada' => 'acme', 'bob' => 'acme', 'eve' => 'globex'][$user] ?? null;

if ($route === 'GET /token') {
    echo json_encode($tenant ? wrs_token(['sub' => $user, 'tenant' => $tenant]) : null);
} elseif (!$tenant) {
    http_response_code(401);
} elseif ($route === 'POST /login') {
    echo json_encode($tenant);
} elseif ($route === 'GET /deals') {
    echo json_encode((object) array_column(query('SELECT * FROM deals WHERE tenant = ?', $tenant), null, 'id'));
} elseif ($route === 'POST /deals') {
    $deal = query('INSERT INTO deals (tenant, id, name, stage) VALUES (?, ?, ?, ?)
        ON CONFLICT (tenant, id) DO UPDATE SET stage = excluded.stage, version = version + 1 WHERE version = ? RETURNING *',
        $tenant, $input['id'], $input['name'], $input['stage'], $input['version'] ?? 0)[0] ?? null;
    if ($deal) publish_deal($deal);
    else http_response_code(409);
    echo json_encode($deal);
} elseif ($route === 'POST /logout') {
    session_destroy();
    echo json_encode(wrs_post('/revocations', ['user' => $user]));
} else {
    http_response_code(404);
}
