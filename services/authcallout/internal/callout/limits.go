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

// replyWithinLimits answers a login according to verdict. But if admitting it would exceed a connection limit of its
// application account or its user, it closes the connection instead.
//
// job is the queued NATS message, authReq its decoded content, and identity the authenticated user. The caller has
// blocked the confirmation of changes to that user. releaseHold lifts the block, and is passed on to reply.
func (s *Service) replyWithinLimits(ctx context.Context, job authJob, authReq *authRequest, identity Request, releaseHold func(), verdict decision) {
	// cfg.Places is the connection limiter. TryAdmit reserves a slot without waiting, if one is known to be free.
	login, needsSlot := s.slotRequest(authReq, verdict)
	if !needsSlot || s.cfg.Places.TryAdmit(login) {
		s.reply(job, authReq, identity, releaseHold, verdict)
		return
	}

	// Admit has to ask the servers: either the known limits are outdated, or one seems to be reached, although the
	// count may include connections of a dead server. Wait for that outside the worker pool, so that the clients of a
	// full account delay nobody else.
	s.connLimitChecks.Go(func() {
		ctx, cancel := context.WithDeadline(context.WithoutCancel(ctx), job.received.Add(Deadline-replyMargin))
		defer cancel()
		if limitVerdict := s.cfg.Places.Admit(ctx, login); limitVerdict != connlimit.Fits {
			verdict.outcome = closeOutcome(string(limitVerdict), nil)
			identity.account = login.Account // the client may have specified no account, and the log must show its default account
			authReq.loginDescription = identity.describeLogin()
		}
		s.reply(job, authReq, identity, releaseHold, verdict)
	})
}

// slotRequest builds the request with which a login reserves a slot in the connection limiter (cfg.Places). needsSlot
// is false if no limit applies, because there is no limiter, or verdict doesn't admit the login to an application
// account.
func (s *Service) slotRequest(authReq *authRequest, verdict decision) (_ connlimit.Login, needsSlot bool) {
	if s.cfg.Places == nil || !verdict.outcome.allow {
		return connlimit.Login{}, false
	}
	granted, isApp := verdict.access.Account()
	if !isApp {
		return connlimit.Login{}, false
	}

	grant, _ := verdict.access.User.GrantFor(granted.Account, s.cfg.Now())
	return connlimit.Login{
		Server: authReq.serverID, ID: authReq.clientID,
		Account: granted.Account, User: verdict.access.User.Key,
		UserLimit: int(grant.MaxConnections),
		IsLeaf:    authReq.isLeaf(),
	}, true
}

// countAppConn counts a new connection against the limits of its application account. It also tells the rate limiter,
// which allows more logins for a credential with many open connections. It ignores connections outside application
// accounts.
func (t *connTable) countAppConn(conn *connection) {
	if !conn.isInApp() {
		return
	}

	conn.owner.numAppConns++
	if t.connLimiter != nil {
		t.connLimiter.NoteOpened(conn.id.client(), connlimit.Holder{Account: conn.Login.Account, User: conn.owner.key})
	}
	if t.rateLimiter != nil {
		t.rateLimiter.updateConnCount(conn.rateLimitKey(), +1, time.Now())
	}
}

// uncountAppConn removes a closed connection from the counts of the connection limiter and the rate limiter. It undoes
// countAppConn.
func (t *connTable) uncountAppConn(conn *connection) {
	if !conn.isInApp() {
		return
	}

	conn.owner.numAppConns--
	if t.connLimiter != nil {
		t.connLimiter.NoteClosed(conn.id.client())
	}
	if t.rateLimiter != nil {
		t.rateLimiter.updateConnCount(conn.rateLimitKey(), -1, time.Now())
	}
}

// isInApp reports whether the connection is in an application account. The connection of a suspended user is not:
// it waits in account WAIT.
func (c *connection) isInApp() bool { return c.Login.Account != "" && !c.Waits }

func (id connID) client() connlimit.Client { return connlimit.Client{Server: id.server.id, ID: id.cid} }
