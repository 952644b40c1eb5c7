package oldconf

import (
	"cmp"
	"net"
	"path/filepath"
)

// These lists have the other settings that nats-server accepts. Their values don't matter for a migration.
const (
	otherServerSettings = `client_advertise port server_name debug trace trace_verbose trace_headers logtime logtime_utc
		disable_sublist_cache no_sublist_cache http_base_path store_dir storedir logfile log_file logfile_size_limit log_size_limit
		logfile_max_num log_max_num syslog remote_syslog pidfile pid_file ports_file_dir prof_port prof_block_rate max_traced_msg_len
		ocsp ocsp_cache write_timeout lame_duck_duration lame_duck_grace_period resolver_tls no_system_account no_system no_sys_acc
		no_header_support connect_error_reports reconnect_error_reports server_tags server_metadata feature_flags
		no_fast_producer_stall max_closed_clients proxy_protocol proxies default_sentinel resolver_pinned_accounts
		max_connect_line allowed_algorithms gateway mqtt`
	otherJetStreamSettings = `strict store store_dir storedir sync sync_interval prev_key prev_ek prev_encryption_key cipher extension_hint
		limits unique_tag max_outstanding_catchup max_buffered_size max_buffered_msgs request_queue_limit info_queue_limit meta_compact
		meta_compact_size meta_compact_sync max_concurrent_io domain`
	otherTLSSettings = `cert_file key_file ca_file insecure verify_cert_and_check_known_urls allow_insecure_cipher_suites
		cipher_suites curve_preferences timeout connection_rate_limit pinned_certs cert_store cert_match_by cert_match ca_certs_match
		cert_match_skip_invalid ocsp_peer certs certificates min_version`
	otherClusterSettings = `name listen port host net authorization routes tls cluster_advertise advertise no_advertise connect_retries
		connect_backoff permissions pool_size accounts compression ping_interval ping_max write_deadline write_timeout`
	otherResolverSettings = `type allow_delete hard_delete interval sync limit ttl timeout`
)

// serverAliases maps the spellings of some settings to the canonical name under which the plan explains them.
var serverAliases = map[string]string{
	"leaf": "leafnodes", "leafnodes": "leafnodes", "ws": "websocket", "websocket": "websocket",
	"max_sub_tokens": "max_sub_tokens", "max_subscription_tokens": "max_sub_tokens",
	"default_js_domain": "jetstream.domain", "streaming": "streaming", "stan": "streaming",
}

// readServerSetting reads one top-level setting of a nats-server configuration file.
func (r *reader) readServerSetting(v value) {
	server := &r.Server
	switch name := v.lowerKey(); name {
	case "accounts":
		r.readAccounts(v)
	case "authorization":
		r.readAuthorization(v)
	case "mappings", "maps":
		r.readMappings(r.globalAccount(v), v)
	case "no_auth_user":
		r.noAuthUser = r.text(v)
	case "system_account", "system":
		r.systemAccountID = r.text(v)
	case "operator", "operators", "roots", "root", "root_operators", "root_operator":
		r.readOperators(v)
	case "trusted", "trusted_keys":
		r.isOperatorMode = true
	case "resolver", "account_resolver", "accounts_resolver":
		r.readResolver(v)
	case "resolver_preload":
		for _, entry := range r.fields(v) {
			r.addJWT(entry, r.text(entry))
		}
	case "jetstream":
		r.readJetStream(v)
	case "tls":
		r.readTLS(v)
	case "allow_non_tls":
		server.AllowsPlain = v.raw != false // v.raw can have any type, and only the value false turns this off
		r.flagKnownSetting(v, name, "")
	case "listen", "host", "net":
		r.listenHost = cmp.Or(hostOf(v), r.listenHost)
		r.flagKnownSetting(v, name, "")
	case "http", "https", "http_port", "https_port", "monitor_port":
		if v.raw != int64(0) { // port 0 turns monitoring off
			r.monitorHosts = append(r.monitorHosts, hostOf(v))
		}
		r.flagKnownSetting(v, "http_port", "")
	case "cluster":
		server.IsCluster = true
		for _, field := range r.fields(v) {
			r.flagUnhandledSetting(field, "cluster.", otherClusterSettings, "")
		}
	case "max_payload":
		server.MaxPayload = r.limit(v)
	case "max_pending":
		server.MaxPending = r.limit(v)
	case "max_control_line":
		server.MaxControlLine = r.limit(v)
	case "max_connections", "max_conn":
		server.MaxConnections = r.limit(v)
	case "max_subscriptions", "max_subs":
		server.MaxSubscriptions = r.limit(v)
	case "write_deadline":
		server.WriteDeadline = r.duration(v)
	case "ping_interval":
		server.PingInterval = r.duration(v)
	case "ping_max":
		server.PingMax = r.limit(v)
	default:
		if canonical, ok := serverAliases[name]; ok {
			r.flagKnownSetting(v, canonical, "")
		} else {
			r.flagUnhandledSetting(v, "", otherServerSettings, "")
		}
	}
}

// hostOf returns the host of an address, which is empty for a bare port.
func hostOf(v value) string {
	text, _ := v.raw.(string)
	if host, _, err := net.SplitHostPort(text); err == nil {
		return host
	}
	return text
}

func isLoopback(host string) bool { return host == "localhost" || net.ParseIP(host).IsLoopback() }

// readJetStream reads the server's "jetstream" setting, which is either an on/off value or a block.
func (r *reader) readJetStream(v value) {
	if !v.isBlock() {
		r.Server.HasJetStream = r.isEnabled(v)
		return
	}

	r.Server.HasJetStream = true
	for _, field := range r.fields(v) {
		switch field.lowerKey() {
		case "enable", "enabled":
			r.Server.HasJetStream = r.isEnabled(field)
		case "max_memory_store", "max_mem_store", "max_mem":
			r.Server.Memory = r.limit(field)
		case "max_file_store", "max_file":
			r.Server.Disk = r.limit(field)
		case "key", "ek", "encryption_key", "tpm":
			r.flagKnownSetting(field, "jetstream.key", "")
		default:
			// Report any other field in the plan. It counts as unknown unless it is in otherJetStreamSettings.
			r.flagUnhandledSetting(field, "jetstream.", otherJetStreamSettings, "")
		}
	}
}

// readTLS reads the "tls" block of the client port, to find out whether clients use TLS and need certificates.
func (r *reader) readTLS(v value) {
	for _, field := range r.fields(v) {
		r.Server.HasTLS = true // set in the loop, so that an empty block doesn't count
		switch field.lowerKey() {
		case "verify":
			r.Server.VerifiesClients = r.Server.VerifiesClients || field.raw != false // anything but the value false turns it on
			r.flagKnownSetting(field, "tls.verify", "")
		case "verify_and_map":
			r.hasVerifyAndMap = r.isEnabled(field)
			r.Server.VerifiesClients = r.Server.VerifiesClients || r.hasVerifyAndMap
			r.flagKnownSetting(field, "tls.verify_and_map", "")
		case "handshake_first", "first", "immediate":
			r.flagKnownSetting(field, "tls.handshake_first", "")
		default:
			r.flagUnhandledSetting(field, "tls.", otherTLSSettings, "")
		}
	}
}

// readOperators reads the "operator" setting, in which each entry is either a JWT or the path of a JWT file. A missing
// file is not an error, because the user may have copied the configuration to another host and passed nsc's directory
// with it.
func (r *reader) readOperators(v value) {
	r.isOperatorMode = true
	for _, item := range r.items(v) {
		text, _ := item.raw.(string)
		if jwtPattern.MatchString(text) {
			r.addJWT(item, text)
		} else if path := resolvePath(item, text); isRegularFile(path) {
			r.readJWTFile(path)
		}
	}
}

// readResolver reads the account JWTs in the resolver's directory, if that exists on this host. It never queries a URL
// resolver.
func (r *reader) readResolver(v value) {
	if !v.isBlock() {
		r.flagKnownSetting(v, "resolver", "")
		return
	}
	for _, field := range r.fields(v) {
		if field.lowerKey() != "dir" {
			r.flagUnhandledSetting(field, "resolver.", otherResolverSettings, "")
			continue
		}

		// Each JWT file is named after its account's public key, which starts with "A".
		dir, _ := field.raw.(string)
		files, _ := filepath.Glob(filepath.Join(resolvePath(field, dir), "A*.jwt")) // a malformed pattern finds nothing
		for _, path := range files {
			r.readJWTFile(path)
		}
	}
}

// resolvePath resolves a relative path against the directory of v's file, because the server's working directory is
// unknown.
func resolvePath(v value, path string) string {
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(filepath.Dir(v.file), path)
}
