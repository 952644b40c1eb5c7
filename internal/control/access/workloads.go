package access

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// This file reads token issuers and workload logins, with which a machine user logs in using a token from a platform
// such as Kubernetes. It makes decisions about tokens whose signature and claims have already been verified.

// issuerKeyPrefix begins the keys of issuers in the users bucket. It has no dot, so that one compare-and-set covers both
// issuers and users. That keeps a workload login from being created for an issuer that was just removed.
const issuerKeyPrefix = "issuer-"

// IssuerRecordKey returns the key of an issuer's record in the users bucket.
func IssuerRecordKey(name bus.IssuerName) string { return issuerKeyPrefix + string(name) }

// IsIssuerRecord reports whether key, a key of the users bucket, is that of an issuer.
func IsIssuerRecord(key string) bool { return strings.HasPrefix(key, issuerKeyPrefix) }

// DecodeIssuer decodes and validates the record of an issuer: a platform, such as Kubernetes, that signs tokens for its
// workloads. The record must be stored under the key for the issuer's name.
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

// IssuerRevision returns the revision of an issuer's record, or 0 if there is none.
func (s State) IssuerRevision(name bus.IssuerName) uint64 {
	return s.table.find(IssuerRecordKey(name)).revision
}

// Issuers returns all readable issuer records, including removed ones, sorted by name.
func (s State) Issuers() (all []bus.Issuer) {
	for e := range withPrefix(s.table.records, issuerKeyPrefix) {
		if e.issuer != nil {
			all = append(all, *e.issuer)
		}
	}
	return all
}

// WorkloadLogins returns the workload logins of all users, including those that no longer work, sorted by user key and
// name.
func (s State) WorkloadLogins() (all []bus.WorkloadInfo) {
	for e := range s.table.usersByTrait.all(string(HasWorkloads)) {
		// hasHandle excludes keys that don't currently own their username, such as replaced keys. Their logins are only
		// copies.
		if s.hasHandle(*e.user) {
			all = append(all, workloadInfos(*e.user, s.Now)...)
		}
	}
	return all
}

func workloadInfos(u record.User, now time.Time) (infos []bus.WorkloadInfo) {
	for _, w := range u.WorkloadLogins() {
		infos = append(infos, u.WorkloadInfo(w, now))
	}
	return infos
}

// hasHandle reports whether u is the record that owns its username. It is false for a replaced key, and for a new key
// that hasn't taken over yet. The records of such keys have copies of the workload logins, and a revocation doesn't
// affect those copies.
func (s State) hasHandle(u record.User) bool { return s.handleRank(u) >= 2 }

// WorkloadByAudience returns the workload login that a platform token's audience selects, and the machine user that it
// belongs to. The login may no longer be valid, but if several match, a valid one is preferred.
func (s State) WorkloadByAudience(audience string) (machine record.User, login bus.WorkloadLogin, ok bool) {
	for e := range withPrefix(s.table.audiences, audience+" ") {
		for _, candidate := range e.user.WorkloadLogins() {
			isPreferred := !ok || e.user.WorkloadEnd(candidate, s.Now) == "" // WorkloadEnd is "" for a valid login

			// Skip the record of a key that doesn't currently own its username, such as a replaced key. Its logins are
			// only copies.
			if candidate.Audience == audience && s.hasHandle(*e.user) && isPreferred {
				machine, login = *e.user, candidate
				ok = true
			}
		}
	}
	return machine, login, ok
}

// WorkloadSession describes the platform token with which a connection logged in.
type WorkloadSession struct {
	ID       string // of the workload login
	IssuedAt int64  // Unix time
	Seconds  int64  // see bus.WorkloadRule.MaxSessionSeconds
	Instance string // the pod or run; it must need no escaping in JSON

	Signer Signer // zero if the connection logged in before stream.Level13
}

const workloadTagPrefix = "+workload:"

func (w WorkloadSession) tag() string {
	return fmt.Sprintf("%s%s:%d:%d%s:%s", workloadTagPrefix, w.ID, w.IssuedAt, w.Seconds, w.Signer.tagSuffix(), w.Instance)
}

// readWorkloadTag parses "<ID>:<issue time>:<seconds>[/<signer>]:<instance>", the text that follows workloadTagPrefix
// in a session's tag. An unreadable time counts as the oldest possible time, so the connection is closed.
func readWorkloadTag(text string) (w WorkloadSession) {
	var issuedAt, seconds string
	w.ID, text, _ = strings.Cut(text, ":")
	issuedAt, text, _ = strings.Cut(text, ":")
	seconds, w.Instance, _ = strings.Cut(text, ":")
	seconds, signer, _ := strings.Cut(seconds, "/")
	w.Signer = readSigner(signer)
	w.IssuedAt, _ = strconv.ParseInt(issuedAt, 10, 64)
	w.Seconds, _ = strconv.ParseInt(seconds, 10, 64)
	return w
}

// workloadRejection returns why the platform token in login doesn't work for u at now, as a short label for logs and
// metrics. It returns "" if the token works.
func workloadRejection(u record.User, login Login, now time.Time) (reason string) {
	workload, ok := u.WorkloadLogin(login.Workload.ID)
	switch {
	// The workload login was removed, moved to another account or is no longer valid (WorkloadEnd returns the reason).
	case !ok || workload.Account != login.Account || u.WorkloadEnd(workload, now) != "":
		return "workload_ended"
	case u.Status == bus.Suspended: // the connection waits without permissions, and is checked again when the user is resumed
		return ""
	case time.Unix(login.Workload.IssuedAt, 0).Before(u.OldestWorkloadToken(workload)): // for example, issued before a suspension
		return "workload_outdated"
	}
	return ""
}
