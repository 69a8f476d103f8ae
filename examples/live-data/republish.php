<?php
require 'database.php';
require 'wrs.php';

$failed = [];
foreach (query('SELECT * FROM deals WHERE published < version') as $deal) {
    if (isset($failed[$deal['tenant']])) continue;
    if (publish_deal($deal)) {
        query('UPDATE deals SET published = ? WHERE tenant = ? AND id = ?', $deal['version'], $deal['tenant'], $deal['id']);
    } else {
        $failed[$deal['tenant']] = true;
    }
}
exit($failed ? 1 : 0);
