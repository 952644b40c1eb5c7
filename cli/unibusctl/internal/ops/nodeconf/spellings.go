package nodeconf

import (
	"regexp"
	"slices"
	"strings"
)

// nats-server ignores the case of a setting's key, and accepts aliases for many. But a later key replaces an earlier
// one only if both are spelled alike. Otherwise the server applies both, in a new random order at each load.

// aliasesIn lists the settings that have several names in a block of the nats-server configuration, each with its usual
// name first. It leaves out the blocks that an operator may not write at all. TestAliasesMatchServerSource compares
// the lists with the server's source.
func aliasesIn(block string) [][]string {
	switch block {
	case "":
		return [][]string{
			{"disable_sublist_cache", "no_sublist_cache"},
			{"host", "net"},
			{"http_port", "monitor_port"},
			{"leafnodes", "leaf"},
			{"log_file", "logfile"},
			{"logfile_max_num", "log_max_num"},
			{"logfile_size_limit", "log_size_limit"},
			{"mappings", "maps"},
			{"max_connections", "max_conn"},
			{"max_sub_tokens", "max_subscription_tokens"},
			{"max_subscriptions", "max_subs"},
			{"no_system_account", "no_system", "no_sys_acc"},
			{"operator", "operators", "roots", "root", "root_operators", "root_operator"},
			{"pid_file", "pidfile"},
			{"resolver", "account_resolver", "accounts_resolver"},
			{"store_dir", "storedir"},
			{"system_account", "system"},
			{"trusted", "trusted_keys"},
			{"websocket", "ws"},
		}
	case "cluster":
		return [][]string{{"host", "net"}, {"cluster_advertise", "advertise"}}
	case "tls", "cluster.tls":
		return [][]string{{"handshake_first", "first", "immediate"}, {"certs", "certificates"}}
	case "jetstream":
		return [][]string{
			{"enabled", "enable"},
			{"key", "ek", "encryption_key"},
			{"max_file_store", "max_file"},
			{"max_memory_store", "max_mem_store", "max_mem"},
			{"prev_key", "prev_ek", "prev_encryption_key"},
			{"store_dir", "store", "storedir"},
			{"sync_interval", "sync"},
		}
	case "authorization", "cluster.authorization":
		return [][]string{
			{"auth_callout", "auth_hook"},
			{"default_permissions", "default_permission", "permissions"},
			{"password", "pass"},
			{"user", "username"},
		}
	case "authorization.auth_callout":
		return [][]string{{"account", "acc"}, {"auth_users", "users"}, {"xkey", "key"}}
	case "accounts.*":
		return [][]string{{"mappings", "maps"}, {"msg_trace", "trace_dest"}}
	case "accounts.*.jetstream":
		return [][]string{
			{"disk_max_stream_bytes", "store_max_stream_bytes"},
			{"max_bytes_required", "max_stream_bytes", "max_bytes"},
			{"max_consumers", "consumers"},
			{"max_file", "max_store", "max_disk", "store", "disk"},
			{"max_mem", "max_memory", "mem", "memory"},
			{"max_streams", "streams"},
			{"mem_max_stream_bytes", "memory_max_stream_bytes"},
		}
	case "accounts.*.limits":
		return [][]string{
			{"max_connections", "max_conn"},
			{"max_leafnodes", "max_leafs"},
			{"max_payload", "max_pay"},
			{"max_subscriptions", "max_subs"},
		}
	case "accounts.*.users":
		return [][]string{
			{"allowed_connection_types", "connection_types", "clients"},
			{"password", "pass"},
			{"permissions", "permission", "authorization"},
			{"user", "username"},
		}
	case "accounts.*.users.permissions", "accounts.*.default_permissions":
		return [][]string{
			{"allow_responses", "publish_allow_responses"},
			{"publish", "pub", "import"},
			{"subscribe", "sub", "export"},
		}
	}
	return nil
}

// UsualName returns the usual spelling of a key in a nats-server configuration, such as max_subscriptions for MAX_SUBS.
// block is the dotted path of the enclosing blocks in their usual spelling, with "*" for an account's name. It is ""
// at the top level.
func UsualName(block, key string) string {
	switch block {
	case "accounts", "feature_flags", "server_metadata", "mappings", "accounts.*.mappings":
		return key // these keys are names or subjects, whose case matters
	}

	key = strings.ToLower(key)
	for _, names := range aliasesIn(block) {
		if slices.Contains(names, key) {
			return names[0]
		}
	}
	return key
}

// wordPattern matches the comments, quoted strings and bare words of a nats-server configuration.
var wordPattern = regexp.MustCompile(`#.*|//.*|"(?:\\.|[^"\\])*"|'[^']*'|[^\s{}\[\],;:=]+`)

// Spell returns the key under which to generate a top-level setting that operators may override. That is the spelling
// in the operator's CommonFile, if it has one, so that their value replaces the generated one.
//
// A word that only looks like such a key does no harm, because the generated value then applies under that spelling.
func (c nodeConfig) Spell(setting string) string {
	spelling := setting
	for _, word := range wordPattern.FindAllString(c.Common, -1) {
		if key := strings.Trim(word, `"'`); UsualName("", key) == setting {
			spelling = key
		}
	}
	return spelling
}
