package join

import (
	"context"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/sig"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

// connectOnce makes a trial connection with the profile's settings, so that the profile learns all node addresses and a
// way to connect that works. It returns the server's name, and the URLs for standard NATS clients, which are set even
// on error. defaultAccount is the user's, or empty.
func (s *Session) connectOnce(ctx context.Context, id sig.Signer, defaultAccount bus.AppAccount) (server, urls string, err error) {
	api, err := client.New(client.Config{URLs: s.Profile.APIURLs, CAFile: s.Profile.CA, Identity: id, Profile: s.Profile, Now: s.Now})
	if err != nil {
		return "", s.NATSURL, err
	}
	defer api.Close()

	if err := s.learnAddresses(ctx, api); err != nil {
		return "", s.NATSURL, err
	}

	urls = strings.Join(s.Profile.NATSURLs, ",")
	cfg := client.DialConfig{URLs: s.Profile.NATSURLs, CAFile: s.Profile.CA, Identity: id, Name: "unibusctl join", API: api, Once: true}

	// Dial subscribes to the user's notices about rooms. In a default account, that can be a permission violation, which the
	// account's team would see. So use Dial there only if a plain connection fails, because it can fall back on WebSocket.
	if defaultAccount != "" {
		if nc, err := client.ConnectAccount(cfg, defaultAccount, nats.NoReconnect()); err == nil {
			defer nc.Close()
			return nc.ConnectedServerName(), urls, nil
		}
	}

	conn, err := client.Dial(ctx, cfg)
	if err != nil {
		return "", urls, err
	}
	defer conn.Close()

	server, overWebSocket := conn.Server()
	if overWebSocket && !strings.Contains(urls, "wss://") {
		s.Infof("the NATS port cannot be reached from here, so messages go over WebSocket on the port of the API")
		urls = nodes.WebSocketURLs(s.Profile.APIURLs)
	}
	return server, urls, nil
}

// learnAddresses updates the profile with the addresses that the nodes announce. They replace any NATS addresses that
// join has only guessed.
func (s *Session) learnAddresses(ctx context.Context, api *client.Client) error {
	// The API client saves the list of nodes in the profile when it makes a request, so make one and reload the
	// profile.
	if _, err := api.Me(ctx); err != nil {
		return err
	}
	p, err := client.OpenProfile(s.Getenv, s.Profile.Dir)
	if err != nil {
		return err
	}
	s.Profile = p

	// Keep the order of the API URLs, because commands pair the two lists by position.
	var announced []string
	for _, url := range p.APIURLs {
		for _, node := range p.Nodes {
			if node.API == url {
				announced = append(announced, node.NATS)
			}
		}
	}

	// Keep the current addresses if the user gave them, or if the announced list is incomplete.
	if !s.GuessedNATSURL || len(announced) == 0 || len(announced) < len(p.Nodes) || slices.Contains(announced, "") {
		return nil
	}
	s.Profile.NATSURLs = announced
	return s.Profile.Save()
}

// sharesURL reports whether a and b have a URL in common, which means that they name the same cluster. The lists need not be
// equal, because a profile's URLs change as nodes move.
func sharesURL(a, b []string) bool {
	return slices.ContainsFunc(a, func(u string) bool { return slices.Contains(b, u) })
}

// errNoPinnedCA returns the error for a server that does not present the CA whose fingerprint came with the invite.
// join never falls back to the system's CAs, because that is the inviter's decision.
func errNoPinnedCA(host, pin string, isTrustedBySystem bool) error {
	err := bus.E(bus.Unauthenticated, "server %s does not show a CA with the fingerprint %s in its TLS certificate chain, so the server "+
		"can't be trusted", host, pin)
	if isTrustedBySystem {
		return err.WithHint("the server has a certificate that this system trusts. If the person who invited you confirms that it is the " +
			"cluster's load balancer, use --ca system in place of --ca-pin")
	}
	return err.WithHint("compare the fingerprint with the person who invited you, or ask them for the CA and use --ca FILE")
}
