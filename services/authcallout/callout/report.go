package callout

import (
	"regexp"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/internal/connreport"
)

// This file tells the membership services why a login fails or a connection is closed, so that they can tell the operator.

// reasonMalformedToken is the reason for a client that has sent a text that resembles a login token, but does not have its form.
const reasonMalformedToken = "malformed_token"

// reasonUnusedResponse is the reason for a client that was admitted, but whose server has reported no connection.
const reasonUnusedResponse = "server_stalled"

// tokenRemainsPattern matches what is left of a login token after a typo, a cut or a pair of quotes. A submatch is its ID.
var tokenRemainsPattern = regexp.MustCompile(`(?i:ubt_)([0-9a-f]{16})?|([0-9a-f]{16})_[a-z2-7]{8}`)

// findTokenRemains reports whether the client has sent a login token, whole or damaged. id is empty if the token's ID is damaged.
func (r *authRequest) findTokenRemains() (id string, found bool) {
	const maxSearched = 256 // anybody can send long texts
	for _, text := range []string{r.token, r.password, r.user} {
		if match := tokenRemainsPattern.FindStringSubmatch(text[:min(len(text), maxSearched)]); match != nil {
			return match[1] + match[2], true
		}
	}
	return "", false
}

// reportRefusal reports a login that was denied, or closed without an answer.
func (s *Service) reportRefusal(c *authRequest, out outcome) {
	isUndecided := out.noResponse && !out.closeConn
	if s.cfg.Reports == nil || c == nil || out.allow || isUndecided {
		return
	}
	login := c.findRefusedUser(s.view.State())
	login.Reason = out.reason
	s.cfg.Reports.NoteRefusal(connreport.Refusal{
		Login: login, At: s.cfg.Now(), Node: c.serverName, Address: c.host, Client: truncateName([]byte(bus.RedactSecrets(c.clientName))),
		Detail: c.identity.describeWorkload(),
	})
}

// reportUnusedResponse reports an admission from which no connection has come. The audit log says allow, but the server has died,
// or has stalled for so long that it refuses the client.
func (s *Service) reportUnusedResponse(c *authRequest) {
	s.cfg.Metrics.unusedResponses.Inc()
	s.reportRefusal(c, denyOutcome(reasonUnusedResponse))
	if s.closer.isLogDue(reasonUnusedResponse, s.cfg.Now()) {
		s.cfg.Log.Warn("a server has not used an admission in time, and may have refused a valid client", "server", c.serverName, "host", c.host)
	}
}

// findRefusedUser returns the user that a refused client has claimed to be, if the records have that user. From a client that has
// not proven itself it takes only a key, a token's ID or an audience, and only if the records have them.
func (r *authRequest) findRefusedUser(state access.State) connreport.Login {
	if r.identity.workloadName != "" { // its audience has named the machine
		return connreport.Login{User: r.identity.User.NKey(), Account: r.identity.account, Unverified: !r.isVerified}
	}
	if id, _ := r.findTokenRemains(); id != "" && r.identity.tokenID == "" {
		if holder, ok := state.TokenHolder(id); ok {
			token, _ := holder.LoginToken(id)
			isOwn := r.isVerified && r.nkey == holder.Key.NKey()
			return connreport.Login{User: holder.Key.NKey(), Account: token.Account, Token: id, Unverified: !isOwn}
		}
	}
	key, err := bus.ParseUserKey(r.nkey)
	u, _, isUser := state.User(key)
	switch {
	case err != nil || !isUser:
		return connreport.Login{}
	case !r.isVerified:
		return connreport.Login{User: key.NKey(), Unverified: true}
	}
	login := connreport.Login{User: key.NKey(), Account: r.identity.account, Token: r.identity.tokenID}
	if login.Account == "" && login.Token == "" {
		login.Account = u.DefaultAccount
	}
	return login
}

// reportClosing reports why c is about to be closed. reason is that of the kick.
func (e *Enforcer) reportClosing(c *connection, reason string) {
	reports := e.cfg.Service.cfg.Reports
	if reports == nil {
		return
	}
	switch reason {
	case "narrowed", "connect", "sweep", "expired":
		reason = e.findLostAccess(c)
	}
	reports.NoteClosing(connreport.Closing{Server: c.id.server.id, CID: c.id.cid, Reason: reason})
}

// findLostAccess returns the reason with which the login of c would be refused now, or "narrowed" if it would only get less.
func (e *Enforcer) findLostAccess(c *connection) string {
	now := e.cfg.Now()
	a, err := e.view.Access(c.owner.key)
	if out := decide(a, err, now); !out.allow {
		return out.reason
	}
	if part, reason := a.ForLogin(c.Login, now); part == nil {
		return reason
	}
	return "narrowed"
}
