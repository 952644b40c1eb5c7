package violations

import (
	"net"
	"strconv"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/logline"
	"unibus.internal/internal/natsd/sys"
)

// The limits for text that a client has chosen, in bytes.
const (
	maxSubject    = 200
	maxClientName = 64
)

// AnyInbox replaces the subjects under the default inbox prefix, which are random and would crowd out other violations.
const AnyInbox = "_INBOX.>"

// confirm returns the violations in the lines that begin with conn's ID. It drops the lines that disagree with what the
// server says about conn. counts says how often each line was logged.
func confirm(conn sys.Connection, counts map[string]int) (confirmed []Violation) {
	account, isApp := bus.AppAccountOf(string(conn.Account))
	if !isApp && string(conn.Account) != sys.UserAccount {
		return nil // a service, or a suspended user, who is denied everything
	}
	address := net.JoinHostPort(string(conn.Host), strconv.Itoa(conn.Traffic().Port))
	login := access.ReadSession(conn.Tags, conn.Start, false /* isSuspended */).Login

	for line, count := range counts {
		e, _ := logline.Parse(line)
		isViolation := e.Kind == logline.Publish || e.Kind == logline.Subscribe || e.Kind == logline.Reply
		isGenuine := e.Address == address && e.NKey == string(conn.User) && e.NATSAccount == string(conn.Account)
		if !isViolation || !isGenuine {
			continue
		}

		v := Violation{
			Kind: e.Kind, User: string(conn.User), Account: account, Token: login.Token, Address: string(conn.Host),
			Client: bus.Truncate(bus.RedactSecrets(string(conn.Name)), maxClientName), Count: count,
		}
		if isApp { // a subject of the rooms has a topic, which only that room's members may know
			v.Subject = displayedSubject(e.Subject)
		}
		confirmed = append(confirmed, v)
	}
	return confirmed
}

// displayedSubject returns a denied subject in the form in which it is kept.
func displayedSubject(logged string) string {
	switch {
	case strings.Contains(logged, "%!"): // the server has taken a percent sign in the client's name for a formatting verb
		return ""
	case strings.HasPrefix(logged, "_INBOX."):
		return AnyInbox
	}
	return bus.Truncate(bus.RedactSecrets(logged), maxSubject)
}
