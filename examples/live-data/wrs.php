<?php
function wrs_token(array $claims): string {
    $encode = fn($bytes) => rtrim(strtr(base64_encode($bytes), '+/', '-_'), '=');
    $text = $encode('{"alg":"HS256"}') . '.' . $encode(json_encode($claims + ['iat' => time(), 'exp' => time() + 600]));
    return $text . '.' . $encode(hash_hmac('sha256', $text, getenv('WRS_JWT_SECRET'), true));
}

// A failure causes a warning, and returns false.
function wrs_post(string $path, array $body): bool {
    $header = ['Authorization: Bearer ' . getenv('WRS_AUTH_TOKEN'), 'Content-Type: application/json'];
    $http = ['method' => 'POST', 'header' => $header, 'content' => json_encode($body), 'timeout' => 5];
    return file_get_contents(getenv('RELAY_URL') . $path, false, stream_context_create(['http' => $http])) !== false;
}

// If wrs refuses the row, for example because it is too large, the pages load it instead.
function publish_deal(array $deal): bool {
    $path = '/channels/' . rawurlencode("tenant:$deal[tenant]:deals") . '/messages';
    return wrs_post($path, $deal) || wrs_post($path, ['reload' => true]);
}
