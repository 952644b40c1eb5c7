package cmdutil

import (
	"context"
	"errors"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/rooms/messaging"
)

// NewMessagingSession returns a session for publishing and subscribing. name is the client name of its NATS connections.
func NewMessagingSession(a *App, m MemberClient, name string) *messaging.Session {
	cfg := client.DialConfig{
		URLs: strings.Split(a.Settings.NATSURL, ","), CAFile: a.Settings.CA, Identity: m.Id, Name: name, API: m.API,
		Keys: m.Keys, Once: true, // Once: don't retry the first connection
		OnRotated: func(to bus.UserKey) {
			a.Infof("WARNING: your key was replaced by the new key %s. If you don't recognize the new key, ask an admin immediately to "+
				"run: unibusctl user revoke YOUR_USERNAME", to)
		},
		OnCrowded: func(limit int) {
			a.Infof("WARNING: you have more than %d connections, so the servers are closing the oldest. Stop some of the applications that "+
				"use this key, or ask an admin to give each its own key", limit)
		},
	}

	return &messaging.Session{
		Console: &a.Console, API: m.API, Keys: m.Keys,
		Dial: func(ctx context.Context, configure func(*client.DialConfig)) (*client.Conn, error) {
			ctx, cancel := a.WithTimeout(ctx, 15*time.Second)
			defer cancel()

			// If the user's key was rotated, transfer the encrypted rooms to the new key first.
			InheritRooms(ctx, a, m)

			cfg := cfg
			configure(&cfg)
			conn, err := client.Dial(ctx, cfg)
			return conn, addNATSURLHint(a, err)
		},
	}
}

// addNATSURLHint adds a hint about the source of the NATS URLs to a connection error. They may be the default, or come
// from an environment variable that was set for another application.
func addNATSURLHint(a *App, err error) error {
	busErr := new(bus.Error)
	if !errors.As(err, &busErr) || busErr.Code != bus.Unavailable {
		return err
	}

	switch source := a.SettingSource("nats-url"); source {
	case "default":
		return busErr.WithHint("set --nats-url URLS or UNIBUS_NATS_URL: the default address does not answer")
	case "env NATS_URL":
		return busErr.WithHint("unset NATS_URL, or override it with UNIBUS_NATS_URL")
	default:
		return busErr.WithHint("the addresses come from %s; unibusctl cluster status", bus.ShellLiteral(source))
	}
}
