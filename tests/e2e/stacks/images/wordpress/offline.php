<?php
// The tests have no internet and no mail server, so each attempt would wait for a timeout.
add_filter('pre_http_request', fn() => new WP_Error('offline', 'This site makes no requests.'));
add_filter('pre_wp_mail', '__return_false');
