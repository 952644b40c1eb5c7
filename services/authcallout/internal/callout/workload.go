package callout

import (
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/workload"
)

// This file logs in the pods and jobs that send their platform's token. Package workload decides.

// identifyWorkload authenticates a pod or job by its platform's token, and returns who it is. If that fails, ok is
// false, and rejection is the outcome of the request.
func (s *Service) identifyWorkload(authReq *authRequest, claimed access.Credential) (identity Request, rejection outcome, ok bool) {
	// Tokens are checked against the cached access records. Without a lease (a quorum's confirmation that the cache is
	// current), a valid token might look wrong. So close the connection, which makes the client retry, instead of
	// rejecting it.
	if _, hasLease := s.view.Lease(); !hasLease {
		return identity, closeOutcome("no_lease", nil), false
	}

	// Verify the token. The verdict has the matching workload login as an admin configured it (Workload), the machine
	// user that it belongs to (Machine), and the account and session for this particular pod or job (Login).
	verdict := workload.Decide(s.view.State(), claimed.WorkloadToken)
	if verdict.Reason == "" && claimed.Account != "" && claimed.Account != verdict.Login.Account {
		verdict.Reason = "ambiguous" // the client asks for another account than the workload login's
	}

	identity = Request{User: verdict.Machine.Key, account: verdict.Workload.Account, workload: verdict.Login.Workload, workloadName: verdict.Workload.Name}
	authReq.identity = identity
	authReq.loginDescription = identity.describeLogin()

	// Only a token that was really issued for this workload's project (IsFromOwner) reaches the audit log, which
	// strangers must not be able to fill. Marking the request as verified allows that.
	if verdict.IsFromOwner {
		authReq.nkey = verdict.Machine.Key.NKey()
		authReq.isVerified = true
	}

	switch verdict.Reason {
	case "":
		return identity, outcome{}, true
	case workload.NoLogin: // while the cluster is empty or being restored, make the client retry instead
		return identity, s.rejectOrCloseUnknown(authReq, denyOutcome(verdict.Reason)), false
	case workload.UnknownKey: // the issuer may have a new signing key
		s.requestKeys(verdict.Workload.Issuer)
	}
	return identity, workloadOutcome(verdict.Reason), false
}

// hasLostSigner reports whether the key that signed a workload's token was withdrawn after identifyWorkload verified it.
// The login had no hold then, so the withdrawal may already be confirmed.
func (s *Service) hasLostSigner(identity Request, machine record.User) bool {
	return identity.workload.ID != "" && s.view.State().IsSignerWithdrawn(machine, identity.workload)
}

// describeWorkload describes the workload login, and the pod or run if the token has identified one. It is empty for
// other logins.
func (r Request) describeWorkload() string {
	switch {
	case r.workloadName == "":
		return ""
	case r.workload.Instance == "":
		return "workload login " + r.workloadName
	}
	return "workload login " + r.workloadName + ", " + r.workload.Instance
}

// workloadOutcome returns the outcome for a platform's token that is not admitted. For a temporary reason the login is
// closed, so that the client retries.
func workloadOutcome(reason string) outcome {
	if workload.IsTemporary(reason) {
		return closeOutcome(reason, nil)
	}
	return outcome{reason: reason, permanent: true}
}

// keyRequestInterval is the shortest time between two requests for an issuer's keys, so that a flood of tokens with unknown
// keys causes no flood of messages. The membership services limit the fetches themselves.
const keyRequestInterval = 2 * time.Second

// keyRequests remembers when each issuer's keys were last requested.
type keyRequests struct {
	mu     sync.Mutex
	sentAt map[bus.IssuerName]time.Time
}

// isDue reports whether the issuer's keys may be requested now, at most once per keyRequestInterval. If so, it counts
// the request as sent.
func (k *keyRequests) isDue(issuer bus.IssuerName, now time.Time) bool {
	k.mu.Lock()
	defer k.mu.Unlock()

	if now.Sub(k.sentAt[issuer]).Abs() < keyRequestInterval {
		return false
	}

	if k.sentAt == nil {
		k.sentAt = map[bus.IssuerName]time.Time{}
	}
	k.sentAt[issuer] = now
	return true
}

// requestKeys tells the membership services that an issuer may have a new key. It waits for nothing.
func (s *Service) requestKeys(issuer bus.IssuerName) {
	if s.keyRequests.isDue(issuer, s.cfg.Now()) {
		_ = s.dispatch.publish(workload.KeyRequestPrefix+string(issuer), nil) // the client's next attempt repeats it
	}
}

func (c *connection) isWorkload() bool { return c.Login.Workload.ID != "" }

// longestSession returns the time after which c must log in again: ttl, or the limit of its workload login if that is shorter.
func (c *connection) longestSession(ttl time.Duration) time.Duration {
	if workloadLimit := time.Duration(c.Login.Workload.Seconds) * time.Second; workloadLimit > 0 {
		return min(workloadLimit, ttl)
	}
	return ttl
}
