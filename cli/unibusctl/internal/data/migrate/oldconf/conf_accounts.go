package oldconf

import (
	"cmp"
	"math"
	"strings"

	"unibus.internal/internal/account/applimit"
)

const unmigratedJetStreamKeys = `max_bytes_required max_stream_bytes max_bytes mem_max_stream_bytes memory_max_stream_bytes
	disk_max_stream_bytes store_max_stream_bytes max_ack_pending`

// readAccounts reads the "accounts" setting, which is either a list of names or a block with a block for each account.
func (r *reader) readAccounts(v value) {
	if !v.isBlock() {
		for _, item := range r.items(v) {
			r.addAccount(item, r.text(item))
		}
		return
	}

	for _, field := range r.fields(v) {
		if !field.isVariable { // skip variable definitions
			r.readAccount(r.addAccount(field, field.key), field)
		}
	}
}

// addAccount adds an empty account, which v defines. It records an error if the name is invalid or already taken.
func (r *reader) addAccount(v value, name string) *Account {
	if name == GlobalAccount || name == "" || r.Account(name) != nil {
		r.fail(v, "the name of this account is empty, reserved or given twice")
	}
	a := &Account{Name: name, ID: name, At: v.location()}
	r.appendAccount(a)
	return a
}

// readAccount fills in account from its block in the nats-server configuration file. Settings that can't be migrated
// are flagged, so that the migration plan reports them.
func (r *reader) readAccount(account *Account, block value) {
	var users value
	var defaults *Permissions
	forbidsConnections := false
	for _, field := range r.fields(block) {
		switch field.lowerKey() {
		case "users":
			users = field
		case "default_permissions":
			defaults = new(r.readPermissions(field, account.ID))
		case "jetstream":
			r.readAccountJetStream(account, field)
		case "limits":
			forbidsConnections = r.readAccountLimits(account, field)
		case "mappings", "maps":
			r.readMappings(account, field)
		case "exports":
			for _, item := range r.items(field) {
				account.Exports = append(account.Exports, r.readExport(account, item))
			}
		case "imports":
			for _, item := range r.items(field) {
				account.Imports = append(account.Imports, r.readImport(account, item))
			}
		case "msg_trace", "trace_dest":
			r.flagKnownSetting(field, "tracing", account.ID) // flagged under the name "tracing"
		default:
			// Flag any other key, as accounts.KEY. "nkey" is a valid setting that isn't migrated, and the rest are
			// flagged as unknown.
			r.flagUnhandledSetting(field, "accounts." /* prefix */, "nkey" /* known keys */, account.ID)
		}
	}

	// Read the users last, because the default permissions and the limits may come after them in the block.
	account.Users = r.readUsers(users, defaults, account.ID)
	for i := range account.Users {
		if forbidsConnections {
			account.Users[i].RejectReason = reasonNoConnections
		}
	}
}

// countLimit returns a limit on a number of things, capped to fit an int32, or 0 for no limit.
func (r *reader) countLimit(v value) int { return int(min(r.limit(v), math.MaxInt32)) }

// accountLimit returns the value of a limit of an account, or 0 for no limit.
func (r *reader) accountLimit(limit applimit.Limit, v value) int64 {
	if limit.IsSize() {
		return r.limit(v)
	}
	return int64(r.countLimit(v))
}

// readAccountJetStream reads an account's "jetstream" setting into account. The setting is either a plain value such as
// "enabled", or a block of limits. Settings that can't be migrated are flagged, so that the migration plan reports
// them.
func (r *reader) readAccountJetStream(account *Account, v value) {
	// A block always turns JetStream on, and a plain value says whether it is on. Only a block has more to read.
	account.HasJetStream = v.isBlock() || r.isEnabled(v)
	if !v.isBlock() {
		return
	}

	for _, field := range r.fields(v) {
		switch limit, isLimit := applimit.BySetting(applimit.JetStreamBlock, field.lowerKey()); {
		case isLimit: // a limit that unibus has too
			limit.Set(&account.Limits, r.accountLimit(limit, field))
		case field.lowerKey() == "cluster_traffic": // valid, but not migrated
			r.flagKnownSetting(field, "accounts.cluster_traffic", account.ID)
		default:
			// Flag any other key, as limits.KEY. It counts as unknown unless it is one of unmigratedJetStreamKeys.
			r.flagUnhandledSetting(field, "limits.", unmigratedJetStreamKeys, account.ID)
		}
	}
}

// readAccountLimits reads an account's "limits" block into a.Limits. It reports whether the block sets the maximum
// number of connections to 0, which a.Limits can't express because 0 means no limit there.
func (r *reader) readAccountLimits(a *Account, v value) (forbidsConnections bool) {
	for _, field := range r.fields(v) {
		limit, isLimit := applimit.BySetting(applimit.LimitsBlock, field.lowerKey())
		if !isLimit {
			// unibus has no such limit, so flag it as limits.KEY for the migration plan to report. The string lists the
			// keys that are valid in nats-server. Any other key is flagged as unknown.
			r.flagUnhandledSetting(field, "limits.", "max_subscriptions max_subs max_payload max_pay max_leafnodes max_leafs", a.ID)
			continue
		}

		limit.Set(&a.Limits, r.accountLimit(limit, field))
		if limit.Key == "connections" {
			forbidsConnections = r.number(field) == 0
		}
	}
	return forbidsConnections
}

// readMappings adds the subject mappings in v, which comes from a configuration file or a JWT, to the account. It marks
// a mapping as weighted if one of its destinations gets only some of the messages.
func (r *reader) readMappings(account *Account, v value) {
	for _, field := range r.fields(v) {
		mapping := Mapping{At: field.location(), Source: field.key}
		for _, item := range r.items(field) {
			// A destination is either a plain subject, or a block that can also have a weight and a cluster.
			if !item.isBlock() {
				mapping.Destinations = append(mapping.Destinations, r.text(item))
				continue
			}
			for _, part := range r.fields(item) {
				switch part.lowerKey() {
				case "dest", "destination", "subject":
					mapping.Destinations = append(mapping.Destinations, r.text(part))
				case "weight", "cluster":
					// A destination gets all messages if its weight is 100, written as "100%", "100" or a number. It
					// gets only some if it has another weight, or is limited to a cluster. One test covers both keys,
					// because a cluster's name isn't 100.
					str, _ := part.raw.(string) // "" if the value is a number
					isFullWeight := str == "100%" || str == "100" || (str == "" && r.number(part) == 100)
					mapping.IsWeighted = mapping.IsWeighted || !isFullWeight
				default:
					// Flag the key as unknown, for the migration plan to report.
					r.flagUnhandledSetting(part, "mappings." /* prefix */, "" /* no known keys */, account.ID)
				}
			}
		}
		account.Mappings = append(account.Mappings, mapping)
	}
}

// readExport parses one entry of the "exports" list in account a's configuration.
func (r *reader) readExport(a *Account, v value) (export Export) {
	for _, field := range r.fields(v) {
		switch field.lowerKey() {
		case "stream", "service":
			export.At = field.location()
			export.Subject = r.text(field)
			export.IsService = field.lowerKey() == "service"
		case "accounts":
			export.Importers = r.texts(field)
			export.IsPrivate = len(export.Importers) > 0
		case "account_token_position":
			export.AccountPosition = r.countLimit(field)
		case "response", "response_type":
			export.HasManyResponses = !strings.HasPrefix(strings.ToLower(r.text(field)), "single")
		case "threshold", "response_threshold", "response_max_time", "response_time":
			r.flagKnownSetting(field, "exports.response_threshold", a.ID)
		case "latency", "allow_trace":
			r.flagKnownSetting(field, "tracing", a.ID)
		default:
			r.flagUnhandledSetting(field, "exports.", "", a.ID)
		}
	}

	if export.Subject == "" {
		r.fail(v, "an export needs a stream or a service")
	}
	return export
}

// readImport parses one entry of the account's "imports" list, such as {stream: {account: A, subject: "x.>"}, prefix:
// a}. Settings that can't be migrated are flagged, so that the migration plan reports them.
func (r *reader) readImport(account *Account, v value) (imp Import) {
	prefix := ""
	for _, field := range r.fields(v) {
		switch field.lowerKey() {
		case "stream", "service":
			imp.At = field.location()
			imp.IsService = field.lowerKey() == "service"
			for _, part := range r.fields(field) {
				switch part.lowerKey() {
				case "account":
					imp.From = r.text(part)
				case "subject":
					imp.Subject = r.text(part)
				default:
					r.flagUnhandledSetting(part, "imports." /* prefix */, "" /* no known keys */, account.ID)
				}
			}
		case "prefix":
			prefix = r.text(field)
		case "to":
			imp.As = r.text(field)
		case "allow_trace":
			r.flagKnownSetting(field, "tracing", account.ID) // flagged under the name "tracing"
		default:
			// Flag any other key, as imports.KEY. "share" is a valid setting that isn't migrated, and the rest are
			// flagged as unknown.
			r.flagUnhandledSetting(field, "imports." /* prefix */, "share" /* known keys */, account.ID)
		}
	}

	if imp.From == "" || imp.Subject == "" {
		r.fail(v, "an import needs a stream or a service, with an account and a subject")
	}

	// Work out the subject in the importing account. The server ignores the prefix of a service.
	if prefix != "" && !imp.IsService {
		imp.As = withPrefix(prefix, imp.Subject)
	}
	imp.As = cmp.Or(imp.As, imp.Subject)
	return imp
}

func withPrefix(prefix, subject string) string {
	return strings.TrimSuffix(prefix, ".") + "." + subject
}
