package access

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// This file reads issuers and workload logins, and decides about a token whose signature and claims are verified.

// issuerKeyPrefix begins the keys of issuers in the users bucket. It has no dot, so that one compare-and-set covers both
// issuers and users. That keeps a workload login from being created for an issuer that was just removed.
const issuerKeyPrefix = "issuer-"

// IssuerRecordKey returns the key of an issuer's record in the users bucket.
func IssuerRecordKey(name bus.IssuerName) string { return issuerKeyPrefix + string(name) }

// IsIssuerRecord reports whether key, a key of the users bucket, is that of an issuer.
func IsIssuerRecord(key string) bool { return strings.HasPrefix(key, issuerKeyPrefix) }

// DecodeIssuer decodes the record of an issuer.
func DecodeIssuer(r stream.Record) (*bus.Issuer, error) {
	var i bus.Issuer
	if err := unmarshal(r, &i); err != nil {
		return nil, err
	}
	if IssuerRecordKey(i.Name) != r.Key {
		return nil, errKeyMismatch
	}
	return validated(i)
}

// Issuer returns the issuer of this name, unless it is removed or unreadable.
func (s State) Issuer(name bus.IssuerName) (bus.Issuer, bool) {
	i := s.table.find(IssuerRecordKey(name)).issuer
	if i == nil || i.Removed {
		return bus.Issuer{}, false
	}
	return *i, true
}

// Issuers returns the readable records of issuers, sorted by name, also those of removed ones.
func (s State) Issuers() (all []bus.Issuer) {
	for e := range withPrefix(s.table.records, issuerKeyPrefix) {
		if e.issuer != nil {
			all = append(all, *e.issuer)
		}
	}
	return all
}

// WorkloadLogins returns the workload logins of all users, sorted by the user's key and the name, also those that have ended.
func (s State) WorkloadLogins() (all []bus.WorkloadInfo) {
	for e := range withPrefix(s.table.withLogins, "") {
		if e.user.Workloads != nil && s.hasHandle(*e.user) {
			all = append(all, workloadInfos(*e.user, s.Now)...)
		}
	}
	return all
}

func workloadInfos(u bus.User, now time.Time) (infos []bus.WorkloadInfo) {
	for _, w := range u.WorkloadLogins() {
		infos = append(infos, u.WorkloadInfo(w, now))
	}
	return infos
}

// hasHandle reports whether u is the record that holds its handle. It is false for a replaced key, and for a new key that has
// not taken over yet. The records of such keys have copies of the workload logins, and a revoke does not end these copies.
func (s State) hasHandle(u bus.User) bool { return s.handleRank(u) >= 2 }

// WorkloadByAudience returns the workload login that an audience selects, which may have ended, and its machine.
func (s State) WorkloadByAudience(audience string) (machine bus.User, login bus.WorkloadLogin, ok bool) {
	for e := range withPrefix(s.table.audiences, audience+" ") {
		for _, w := range e.user.WorkloadLogins() {
			isBetter := !ok || e.user.WorkloadEnd(w, s.Now) == ""
			if w.Audience == audience && s.hasHandle(*e.user) && isBetter {
				machine, login = *e.user, w
				ok = true
			}
		}
	}
	return machine, login, ok
}

// WorkloadSession is what a connection keeps of the platform's token with which it has logged in.
type WorkloadSession struct {
	ID       string // of the workload login
	IssuedAt int64  // Unix time
	Seconds  int64  // see bus.WorkloadRule.MaxSessionSeconds
	Instance string // the pod or run; it must need no escaping in JSON
}

const workloadTagPrefix = "+workload:"

func (w WorkloadSession) tag() string {
	return fmt.Sprintf("%s%s:%d:%d:%s", workloadTagPrefix, w.ID, w.IssuedAt, w.Seconds, w.Instance)
}

// readWorkloadTag reads what follows workloadTagPrefix. An unreadable time counts as the oldest possible time, so the
// connection is closed.
func readWorkloadTag(text string) (w WorkloadSession) {
	var issuedAt, seconds string
	w.ID, text, _ = strings.Cut(text, ":")
	issuedAt, text, _ = strings.Cut(text, ":")
	seconds, w.Instance, _ = strings.Cut(text, ":")
	w.IssuedAt, _ = strconv.ParseInt(issuedAt, 10, 64)
	w.Seconds, _ = strconv.ParseInt(seconds, 10, 64)
	return w
}

// refuseWorkload returns why the token of a login does not work for u at now, or "".
func refuseWorkload(u bus.User, login Login, now time.Time) (reason string) {
	w, ok := u.WorkloadLogin(login.Workload.ID)
	switch {
	case !ok || w.Account != login.Account || u.WorkloadEnd(w, now) != "":
		return "workload_ended"
	case u.Status == bus.Suspended: // the connection waits without rights, and is checked again after the resume
		return ""
	case time.Unix(login.Workload.IssuedAt, 0).Before(u.OldestWorkloadToken(w)):
		return "workload_outdated"
	}
	return ""
}
