package oldconf

import (
	"cmp"
	"net"
	"path/filepath"
)

// The settings that nats-server knows, and whose values do not matter for a move.
const (
	otherServerSettings = `client_advertise port server_name debug trace trace_verbose trace_headers logtime logtime_utc
		disable_sublist_cache no_sublist_cache http_base_path store_dir storedir logfile log_file logfile_size_limit log_size_limit
		logfile_max_num log_max_num syslog remote_syslog pidfile pid_file ports_file_dir prof_port prof_block_rate max_traced_msg_len
		ocsp ocsp_cache write_timeout lame_duck_duration lame_duck_grace_period resolver_tls no_system_account no_system no_sys_acc
		no_header_support connect_error_reports reconnect_error_reports server_tags server_metadata feature_flags
		no_fast_producer_stall max_closed_clients proxy_protocol proxies default_sentinel resolver_pinned_accounts
		gateway mqtt`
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

// serverAliases has the usual spelling of the settings that the plan explains.
var serverAliases = map[string]string{
	"leaf": "leafnodes", "leafnodes": "leafnodes", "ws": "websocket", "websocket": "websocket",
	"max_sub_tokens": "max_sub_tokens", "max_subscription_tokens": "max_sub_tokens",
	"default_js_domain": "jetstream.domain", "streaming": "streaming", "stan": "streaming",
}

func (r *reader) readServerSetting(v value) {
	s := &r.Server
	switch name := v.name(); name {
	case "accounts":
		r.readAccounts(v)
	case "authorization":
		r.readAuthorization(v)
	case "mappings", "maps":
		r.readMappings(r.globalAccount(v), v)
	case "no_auth_user":
		r.noAuthUser = r.text(v)
	case "system_account", "system":
		r.system = r.text(v)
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
		s.AllowsPlain = v.raw != false
		r.note(v, name, "")
	case "listen", "host", "net":
		r.host = cmp.Or(hostOf(v), r.host)
		r.note(v, name, "")
	case "http", "https", "http_port", "https_port", "monitor_port":
		if v.raw != int64(0) {
			r.monitorHosts = append(r.monitorHosts, hostOf(v))
		}
		r.note(v, "http_port", "")
	case "cluster":
		s.IsCluster = true
		for _, field := range r.fields(v) {
			r.noteOther(field, "cluster.", otherClusterSettings, "")
		}
	case "max_payload":
		s.MaxPayload = r.limit(v)
	case "max_pending":
		s.MaxPending = r.limit(v)
	case "max_control_line":
		s.MaxControlLine = r.limit(v)
	case "max_connections", "max_conn":
		s.MaxConnections = r.limit(v)
	case "max_subscriptions", "max_subs":
		s.MaxSubscriptions = r.limit(v)
	case "write_deadline":
		s.WriteDeadline = r.duration(v)
	case "ping_interval":
		s.PingInterval = r.duration(v)
	case "ping_max":
		s.PingMax = r.limit(v)
	default:
		if usual, ok := serverAliases[name]; ok {
			r.note(v, usual, "")
		} else {
			r.noteOther(v, "", otherServerSettings, "")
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

func (r *reader) readJetStream(v value) {
	if !v.isBlock() {
		r.Server.HasJetStream = r.isOn(v)
		return
	}
	r.Server.HasJetStream = true
	for _, field := range r.fields(v) {
		switch field.name() {
		case "enable", "enabled":
			r.Server.HasJetStream = r.isOn(field)
		case "max_memory_store", "max_mem_store", "max_mem":
			r.Server.Memory = r.limit(field)
		case "max_file_store", "max_file":
			r.Server.Disk = r.limit(field)
		case "key", "ek", "encryption_key", "tpm":
			r.note(field, "jetstream.key", "")
		default:
			r.noteOther(field, "jetstream.", otherJetStreamSettings, "")
		}
	}
}

func (r *reader) readTLS(v value) {
	for _, field := range r.fields(v) {
		r.Server.HasTLS = true
		switch field.name() {
		case "verify":
			r.Server.VerifiesClients = r.Server.VerifiesClients || field.raw != false
			r.note(field, "tls.verify", "")
		case "verify_and_map":
			r.mapsCertificate = r.isOn(field)
			r.Server.VerifiesClients = r.Server.VerifiesClients || r.mapsCertificate
			r.note(field, "tls.verify_and_map", "")
		case "handshake_first", "first", "immediate":
			r.note(field, "tls.handshake_first", "")
		default:
			r.noteOther(field, "tls.", otherTLSSettings, "")
		}
	}
}

// readOperators reads the operators' JWTs, each of which is the value itself or in a file. A missing file is no error, because a
// copy of the configuration may be read on another machine, together with nsc's directory.
func (r *reader) readOperators(v value) {
	r.isOperatorMode = true
	for _, item := range r.items(v) {
		text, _ := item.raw.(string)
		if jwtPattern.MatchString(text) {
			r.addJWT(item, text)
		} else if path := besideConf(item, text); isRegularFile(path) {
			r.readJWTFile(path)
		}
	}
}

// readResolver reads the accounts in the resolver's directory, if that is on this machine. It never asks a resolver's URL.
func (r *reader) readResolver(v value) {
	if !v.isBlock() {
		r.note(v, "resolver", "")
		return
	}
	for _, field := range r.fields(v) {
		if field.name() != "dir" {
			r.noteOther(field, "resolver.", otherResolverSettings, "")
			continue
		}
		dir, _ := field.raw.(string)
		files, _ := filepath.Glob(filepath.Join(besideConf(field, dir), "A*.jwt")) // a malformed pattern finds nothing
		for _, path := range files {
			r.readJWTFile(path)
		}
	}
}

// besideConf resolves a relative path from the directory of v's file. The server's own working directory is unknown.
func besideConf(v value, path string) string {
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(filepath.Dir(v.file), path)
}
