package oldconf

import (
	"slices"
	"strings"
)

const (
	listenerSettings   = "listen port host net tls authorization "
	linkSettings       = "advertise write_deadline write_timeout ping_interval ping_max "
	simpleAuthSettings = "user username pass password token timeout "
	fullAuthSettings   = simpleAuthSettings + "users default_permission default_permissions permissions auth_callout auth_hook proxy_required"
)

// validKeysByBlock lists the settings that nats-server accepts inside the blocks whose values aren't migrated. The key is
// the block's path, or just its name if the block is the same wherever it appears. A block with free-form keys, such as
// server_metadata, has no entry.
var validKeysByBlock = map[string]string{
	"websocket": listenerSettings + `advertise no_tls same_origin allowed_origins allowed_origin allow_origins allow_origin origins origin
		handshake_timeout compress compression authentication jwt_cookie user_cookie pass_cookie token_cookie no_auth_user headers ping_interval`,
	"mqtt": listenerSettings + `authentication no_auth_user ack_wait ackwait js_api_timeout api_timeout max_ack_pending max_pending
		max_inflight js_domain stream_replicas consumer_replicas consumer_memory_storage consumer_inactive_threshold consumer_auto_cleanup
		reject_qos2_publish downgrade_qos2_subscribe`,

	"gateway":               listenerSettings + linkSettings + "name connect_retries connect_backoff gateways reject_unknown reject_unknown_cluster",
	"gateway.gateways":      "name tls url urls",
	"gateway.authorization": fullAuthSettings,
	"cluster.authorization": fullAuthSettings,

	"leafnodes": listenerSettings + linkSettings + `remotes reconnect reconnect_delay reconnect_interval dial_timeout leafnode_advertise
		no_advertise min_version minimum_version compression isolate_leafnode_interest isolate`,
	"leafnodes.authorization":       "user username pass password nkey timeout users account proxy_required",
	"leafnodes.authorization.users": "user username pass password account proxy_required",
	"leafnodes.remotes": `no_randomize dont_randomize url urls account local creds credentials nkey seed tls hub deny_imports deny_import
		deny_exports deny_export ws_compress ws_compression websocket_compress websocket_compression ws_no_masking websocket_no_masking
		jetstream_cluster_migrate js_cluster_migrate isolate_leafnode_interest isolate request_isolation compression first_info_timeout
		dial_timeout disabled proxy ignore_discovered_servers`,
	"leafnodes.remotes.proxy": "url username password timeout tls",

	"jetstream.key":          "keys_file encryption_password srk_password pcr cipher", // the "tpm" block
	"jetstream.limits":       "max_ack_pending max_ha_assets max_request_batch default_max_consumers duplicate_window batch",
	"jetstream.limits.batch": "max_inflight_per_stream max_inflight_total max_msgs timeout",

	"auth_callout":    "issuer account acc auth_users users xkey key allowed_accounts",
	"authorization":   simpleAuthSettings,
	"authentication":  simpleAuthSettings,
	"permissions":     "pub publish import sub subscribe export allow_responses publish_allow_responses",
	"compression":     "mode rtt_thresholds thresholds rtts rtt",
	"proxies":         "trusted",
	"proxies.trusted": "key public_key",

	"tls":          allTLSSettings,
	"resolver_tls": allTLSSettings,
	"certs":        "cert_file key_file",
	"certificates": "cert_file key_file",
	"ocsp":         "mode url urls allowed_clockskew",
	"ocsp_cache":   "type local_store preserve_revoked save_interval",
	"ocsp_peer":    "verify allowed_clockskew ca_timeout cache_ttl_when_next_update_unset warn_only unknown_is_good allow_when_ca_unreachable",
}

const allTLSSettings = otherTLSSettings + " verify verify_and_map handshake_first first immediate"

// maxNestedValues limits the time spent on nested lists, which a few variables can make huge.
const maxNestedValues = 1 << 20

// flagUnknownKeysIn looks for unknown keys in a part of the configuration that isn't migrated, including its nested
// blocks. It flags them, so that the migration plan reports them. v is a block or a list of blocks, and path is its
// dotted name, such as "leafnodes.remotes".
func (r *reader) flagUnknownKeysIn(v value, path, account string) {
	// Get the block's valid keys, as a space-separated list. Most blocks are listed by path. A block that is the same
	// wherever it appears, such as "tls", is listed by its name alone.
	validKeys, isListed := validKeysByBlock[path]
	if !isListed {
		validKeys, isListed = validKeysByBlock[v.lowerKey()]
	}
	if !isListed {
		return // the block's keys are free-form, or v is a plain value
	}

	for _, block := range r.items(v) {
		fields, isBlock := block.raw.(map[string]any)

		// Guard against a huge configuration by limiting the total number of values that are searched.
		r.nestedValueCount += 1 + len(fields)
		if r.nestedValueCount > maxNestedValues {
			r.fail(v, "the server configuration is too large: its blocks have more than %d settings", maxNestedValues)
			return
		}
		if !isBlock {
			continue
		}

		for _, field := range r.fields(block) {
			switch fieldPath := path + "." + field.lowerKey(); {
			case fieldPath == "websocket.no_auth_user": // valid, but the plan has a finding of its own for it
				r.flagKnownSetting(field, fieldPath, account)
			case slices.Contains(strings.Fields(validKeys), field.lowerKey()): // valid, so look inside it
				r.flagUnknownKeysIn(field, fieldPath, account)
			default: // unknown
				r.flagUnhandledSetting(field, path+"." /* prefix */, "" /* no known keys */, account)
			}
		}
	}
}
