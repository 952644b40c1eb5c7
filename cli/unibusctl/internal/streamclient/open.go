package streamclient

import (
	"context"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/natsperm"
	"unibus.internal/internal/wording"
)

// Connect opens a connection to an account, with inbox as the prefix for replies. It never reconnects.
func Connect(cfg client.DialConfig, account bus.AppAccount, inbox string) (*nats.Conn, error) {
	quiet := nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}) // the default one writes to the terminal
	nc, err := client.ConnectAccount(cfg, account, nats.NoReconnect(), nats.CustomInboxPrefix(inbox), quiet)
	if err != nil {
		return nil, bus.E(bus.Unavailable, "cannot connect to account %s: %w", account, err).WithHint("unibusctl cluster status")
	}
	return nc, nil
}

// Open looks up the user's current grant for the account, and returns a client for the stream with that grant's
// permissions. It calls connect with an inbox prefix that the grant allows. The caller owns the connection that connect
// returns.
//
// consumerToAck is the consumer whose messages the caller will acknowledge, or "" if the caller only reads. It decides
// which permissions to suggest to a user without a grant.
func Open(
	ctx context.Context, api *client.Client, account bus.AppAccount, stream, consumerToAck string,
	connect func(inbox string) (*nats.Conn, error),
) (*Client, error) {
	if !IsName(stream) {
		return nil, bus.E(bus.Invalid, "%s is not a valid stream name", wording.Quote(stream))
	}

	me, err := api.Me(ctx)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(me.Grants, func(g bus.GrantInfo) bool { return g.Account == account })
	if i < 0 {
		err := bus.E(bus.Forbidden, "you can't read this stream: its messages are only for users with a grant for account %s, and "+
			"you don't have one", account)
		flags := neededFlags(stream, consumerToAck)
		if me.Role == bus.Admin {
			return nil, err.WithHint("unibusctl account grant %s %s %s --expires 1h", account, me.Handle, flags)
		}
		return nil, err.WithHint("ask an admin to run: unibusctl account grant %s %s %s --expires 1h", account, me.Handle, flags)
	}

	grantRights := me.Grants[i].AccountRights
	c := &Client{Stream: stream, permissions: natsperm.ForCredential(grantRights)}
	inbox, hasInbox := chooseInbox(grantRights.Mode, c.permissions, me.Handle)
	if !hasInbox {
		return nil, bus.E(bus.Forbidden, "you can't read streams, because your grant for account %s doesn't let you subscribe to a reply inbox",
			account)
	}

	nc, err := connect(inbox)
	if err != nil {
		return nil, err
	}
	c.Request = nc.RequestWithContext
	return c, nil
}

// neededFlags returns the flags of "unibusctl account grant" that suffice to read stream, and to acknowledge the
// messages of consumerToAck unless that is empty.
func neededFlags(stream, consumerToAck string) []string {
	if consumerToAck == "" {
		return []string{"--read-only"}
	}
	return []string{"--preset", "read-stream:" + stream, "--preset", "consume:" + stream + "/" + consumerToAck, "--private-inbox"}
}

// chooseInbox returns an inbox prefix for responses that the user's permissions allow, preferring one that few other
// users can subscribe to. ok is false if there is none.
func chooseInbox(mode bus.AccountMode, permissions bus.SubjectPermissions, user bus.Handle) (prefix string, ok bool) {
	if mode == bus.AccountFull {
		return protocol.CheckInboxPrefix + ".ui", true // only users with a full grant can read this prefix
	}

	candidates := []string{"_INBOX." + string(user), "_INBOX"}
	for _, pattern := range permissions.Subscribe.Allow {
		grantedPrefix, endsInWildcard := strings.CutSuffix(pattern, ".>")
		if endsInWildcard && strings.HasPrefix(grantedPrefix, "_INBOX") && !strings.Contains(grantedPrefix, "*") {
			candidates = append(candidates, grantedPrefix)
		}
	}

	// Test each with a subject like the one that nats.go subscribes to for responses.
	for _, prefix := range candidates {
		if natsperm.Decide(permissions, bus.SubjectUse{Subject: prefix + ".random.*"}).Allowed {
			return prefix, true
		}
	}
	return "", false
}
