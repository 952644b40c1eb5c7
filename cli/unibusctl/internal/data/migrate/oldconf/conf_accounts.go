package oldconf

import (
	"cmp"
	"math"
	"strings"

	"unibus.internal/internal/applimit"
)

const otherAccountJetStreamSettings = `max_bytes_required max_stream_bytes max_bytes mem_max_stream_bytes memory_max_stream_bytes
	disk_max_stream_bytes store_max_stream_bytes max_ack_pending`

func (r *reader) readAccounts(v value) {
	if !v.isBlock() {
		for _, item := range r.items(v) {
			r.addAccount(item, r.text(item))
		}
		return
	}
	for _, field := range r.fields(v) {
		if !field.isVariable {
			r.readAccount(r.addAccount(field, field.key), field)
		}
	}
}

func (r *reader) addAccount(v value, name string) *Account {
	if name == GlobalAccount || name == "" || r.Account(name) != nil {
		r.fail(v, "the name of this account is empty, reserved or given twice")
	}
	a := &Account{Name: name, ID: name, At: v.at()}
	r.appendAccount(a)
	return a
}

func (r *reader) readAccount(a *Account, v value) {
	var users value
	var defaults *Permissions
	isClosed := false
	for _, field := range r.fields(v) {
		switch field.name() {
		case "users":
			users = field
		case "default_permissions":
			defaults = new(r.readPermissions(field, a.ID))
		case "jetstream":
			r.readAccountJetStream(a, field)
		case "limits":
			isClosed = r.readAccountLimits(a, field)
		case "mappings", "maps":
			r.readMappings(a, field)
		case "exports":
			for _, item := range r.items(field) {
				a.Exports = append(a.Exports, r.readExport(a, item))
			}
		case "imports":
			for _, item := range r.items(field) {
				a.Imports = append(a.Imports, r.readImport(a, item))
			}
		case "msg_trace", "trace_dest":
			r.note(field, "tracing", a.ID)
		default:
			r.noteOther(field, "accounts.", "nkey", a.ID)
		}
	}
	a.Users = r.readUsers(users, defaults, a.ID)
	for i := range a.Users {
		if isClosed {
			a.Users[i].Refusal = noConnections
		}
	}
}

func (r *reader) count(v value) int { return int(min(r.limit(v), math.MaxInt32)) }

// accountLimit returns the value of a limit of an account, or 0 for no limit.
func (r *reader) accountLimit(limit applimit.Limit, v value) int64 {
	if limit.IsSize() {
		return r.limit(v)
	}
	return int64(r.count(v))
}

func (r *reader) readAccountJetStream(a *Account, v value) {
	if a.HasJetStream = v.isBlock() || r.isOn(v); !v.isBlock() {
		return
	}
	for _, field := range r.fields(v) {
		switch limit, isLimit := applimit.BySetting(applimit.JetStreamBlock, field.name()); {
		case isLimit:
			limit.Set(&a.Limits, r.accountLimit(limit, field))
		case field.name() == "cluster_traffic":
			r.note(field, "accounts.cluster_traffic", a.ID)
		default:
			r.noteOther(field, "limits.", otherAccountJetStreamSettings, a.ID)
		}
	}
}

// readAccountLimits reports whether the account may have no connection at all.
func (r *reader) readAccountLimits(a *Account, v value) (isClosed bool) {
	for _, field := range r.fields(v) {
		limit, isLimit := applimit.BySetting(applimit.LimitsBlock, field.name())
		if !isLimit {
			r.noteOther(field, "limits.", "max_subscriptions max_subs max_payload max_pay max_leafnodes max_leafs", a.ID)
			continue
		}
		limit.Set(&a.Limits, r.accountLimit(limit, field))
		if limit.Key == "connections" {
			isClosed = r.number(field) == 0
		}
	}
	return isClosed
}

// readMappings reads the mappings of a configuration or of a JWT.
func (r *reader) readMappings(a *Account, v value) {
	for _, field := range r.fields(v) {
		m := Mapping{At: field.at(), Source: field.key}
		for _, item := range r.items(field) {
			if !item.isBlock() {
				m.Destinations = append(m.Destinations, r.text(item))
				continue
			}
			for _, part := range r.fields(item) {
				switch part.name() {
				case "dest", "destination", "subject":
					m.Destinations = append(m.Destinations, r.text(part))
				case "weight", "cluster":
					text, _ := part.raw.(string)
					isWhole := text == "100%" || text == "100" || (text == "" && r.number(part) == 100)
					m.IsWeighted = m.IsWeighted || !isWhole
				default:
					r.noteOther(part, "mappings.", "", a.ID)
				}
			}
		}
		a.Mappings = append(a.Mappings, m)
	}
}

func (r *reader) readExport(a *Account, v value) (e Export) {
	for _, field := range r.fields(v) {
		switch field.name() {
		case "stream", "service":
			e.At = field.at()
			e.Subject = r.text(field)
			e.IsService = field.name() == "service"
		case "accounts":
			e.Importers = r.texts(field)
			e.IsPrivate = len(e.Importers) > 0
		case "account_token_position":
			e.AccountPosition = r.count(field)
		case "response", "response_type":
			e.HasManyResponses = !strings.HasPrefix(strings.ToLower(r.text(field)), "single")
		case "threshold", "response_threshold", "response_max_time", "response_time":
			r.note(field, "exports.response_threshold", a.ID)
		case "latency", "allow_trace":
			r.note(field, "tracing", a.ID)
		default:
			r.noteOther(field, "exports.", "", a.ID)
		}
	}
	if e.Subject == "" {
		r.fail(v, "an export needs a stream or a service")
	}
	return e
}

func (r *reader) readImport(a *Account, v value) (i Import) {
	prefix := ""
	for _, field := range r.fields(v) {
		switch field.name() {
		case "stream", "service":
			i.At = field.at()
			i.IsService = field.name() == "service"
			for _, part := range r.fields(field) {
				switch part.name() {
				case "account":
					i.From = r.text(part)
				case "subject":
					i.Subject = r.text(part)
				default:
					r.noteOther(part, "imports.", "", a.ID)
				}
			}
		case "prefix":
			prefix = r.text(field)
		case "to":
			i.As = r.text(field)
		case "allow_trace":
			r.note(field, "tracing", a.ID)
		default:
			r.noteOther(field, "imports.", "share", a.ID)
		}
	}
	if i.From == "" || i.Subject == "" {
		r.fail(v, "an import needs a stream or a service, with an account and a subject")
	}
	if prefix != "" && !i.IsService { // the server ignores the prefix of a service
		i.As = withPrefix(prefix, i.Subject)
	}
	i.As = cmp.Or(i.As, i.Subject)
	return i
}

func withPrefix(prefix, subject string) string {
	return strings.TrimSuffix(prefix, ".") + "." + subject
}
