package callout

import (
	"context"
	"time"

	"unibus.internal/services/authcallout/internal/connlimit"
)

// This file keeps new logins out of an application account that is full, or in which their user has as many connections as the
// grant allows. Package connlimit counts and decides.

// replyMargin is the part of Deadline that is kept for the response after a wait for the servers.
const replyMargin = 200 * time.Millisecond

// replyWithinLimits is like reply, but closes the login if it would exceed a limit of connections. If the servers have to be
// asked about that, the wait happens outside the workers, so that the clients of a full account delay nobody else.
func (s *Service) replyWithinLimits(ctx context.Context, j authJob, c *authRequest, req Request, release func(), v decision) {
	login, needsPlace := s.describePlace(c, v)
	if !needsPlace || s.cfg.Places.TryAdmit(login) {
		s.response(j, c, req, release, v)
		return
	}
	s.connLimitChecks.Go(func() {
		ctx, cancel := context.WithDeadline(context.WithoutCancel(ctx), j.received.Add(Deadline-replyMargin))
		defer cancel()
		if verdict := s.cfg.Places.Admit(ctx, login); verdict != connlimit.Fits {
			v.outcome = closeOutcome(string(verdict), nil)
			req.account = login.Account // the client may have named no account, and the log must name its default account
			c.loginDescription = req.describeLogin()
		}
		s.response(j, c, req, release, v)
	})
}

// describePlace returns the place that a login needs, if v admits it to an application account.
func (s *Service) describePlace(c *authRequest, v decision) (_ connlimit.Login, needsPlace bool) {
	if s.cfg.Places == nil || !v.outcome.allow {
		return connlimit.Login{}, false
	}
	granted, isApp := v.access.Account()
	if !isApp {
		return connlimit.Login{}, false
	}
	grant, _ := v.access.User.GrantFor(granted.Account, s.cfg.Now())
	return connlimit.Login{
		Client:    connlimit.Client{Server: c.serverID, ID: c.clientID},
		Holder:    connlimit.Holder{Account: granted.Account, User: v.access.User.Key},
		UserLimit: int(grant.MaxConnections),
		IsLeaf:    c.isLeaf(),
	}, true
}

// takePlace counts a connection against the limits of its application account, and as a replica of its program.
func (t *connTable) takePlace(c *connection) {
	if !c.isInApp() {
		return
	}
	c.owner.numAppConns++
	if t.connLimiter != nil {
		t.connLimiter.NoteOpened(c.id.client(), connlimit.Holder{Account: c.Login.Account, User: c.owner.key})
	}
	if t.rateLimiter != nil {
		t.rateLimiter.countReplicas(c.rateLimitKey(), +1, time.Now())
	}
}

// freePlace undoes takePlace.
func (t *connTable) freePlace(c *connection) {
	if !c.isInApp() {
		return
	}
	c.owner.numAppConns--
	if t.connLimiter != nil {
		t.connLimiter.NoteClosed(c.id.client())
	}
	if t.rateLimiter != nil {
		t.rateLimiter.countReplicas(c.rateLimitKey(), -1, time.Now())
	}
}

// isInApp reports whether the connection is in an application account. The connection of a suspended user is not:
// it waits in account WAIT.
func (c *connection) isInApp() bool { return c.Login.Account != "" && !c.Waits }

func (id connID) client() connlimit.Client { return connlimit.Client{Server: id.server.id, ID: id.cid} }
