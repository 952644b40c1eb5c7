package callout

import (
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/internal/workload"
)

// This file logs in the pods and jobs that send their platform's token. Package workload decides.

// identifyWorkload is identify for a client that has sent a platform's token. A wrong token is refused from memory,
// like a wrong login token.
func (s *Service) identifyWorkload(c *authRequest, claimed access.Credential) (req Request, refusal outcome, ok bool) {
	if _, held := s.view.Lease(); !held {
		return req, closeOutcome("no_lease", nil), false
	}
	v := workload.Decide(s.view.State(), claimed.WorkloadToken)
	if v.Reason == "" && claimed.Account != "" && claimed.Account != v.Login.Account {
		v.Reason = "ambiguous"
	}
	req = Request{User: v.Machine.Key, account: v.Workload.Account, workload: v.Login.Workload, workloadName: v.Workload.Name}
	c.identity = req
	c.loginDescription = req.describeLogin()
	if v.IsOwn { // only such tokens reach the audit log, which strangers must not be able to fill
		c.nkey = v.Machine.Key.NKey()
		c.isVerified = true
	}
	switch v.Reason {
	case "":
		return req, outcome{}, true
	case workload.NoLogin:
		return req, s.rejectOrCloseUnknown(c, denyOutcome(v.Reason)), false
	case workload.UnknownKey:
		s.requestKeys(v.Workload.Issuer)
	}
	return req, workloadOutcome(v.Reason), false
}

// describeWorkload names the workload login, and the pod or run if the token has proven one. It is empty for other logins.
func (r Request) describeWorkload() string {
	switch {
	case r.workloadName == "":
		return ""
	case r.workload.Instance == "":
		return "workload login " + r.workloadName
	}
	return "workload login " + r.workloadName + ", " + r.workload.Instance
}

// workloadOutcome is the outcome for a platform's token that is not admitted.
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

// longestSession returns the time after which c must log in again: ttl, or the limit of its workload login if that is shorter.
func (c *connection) longestSession(ttl time.Duration) time.Duration {
	if own := time.Duration(c.Login.Workload.Seconds) * time.Second; own > 0 {
		return min(own, ttl)
	}
	return ttl
}
