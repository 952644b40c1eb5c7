// Package sites lists the remote sites that connect to the cluster as NATS leaf nodes, and asks them about their streams.
//
// A site's name is both its machine user's name and its JetStream domain. The site's server isn't under the cluster's
// control, so callers must expect its answers to be slow, missing or wrong.
package sites

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/jsapi"
)

// The requests that unibus sends to sites, written as permissions for a connection to the site's account. Both are
// read-only.
const (
	ListPermission = "$JS.*.API.STREAM.LIST"
	GetPermission  = "$JS.*.API.STREAM.MSG.GET.*"
)

// ErrNoAnswer means that a site is offline or slow, or that it has no JetStream domain with its name.
var ErrNoAnswer = errors.New("the site didn't answer")

// Site is a machine user that has login tokens for a leaf node in one account.
type Site struct {
	Name    bus.Handle
	Account bus.AppAccount
	NKey    string
	Tokens  []string // their IDs
}

// Known returns the remote sites, sorted by name. A site is a machine user with leaf node login tokens, and has one
// entry per account. A site whose token has expired or was disabled by a restore is included, because nobody decided to
// remove it.
func Known(state access.State) (known []Site) {
	byName := func(a, b access.UserRevision) int { return cmp.Compare(a.Handle, b.Handle) }
	for _, user := range slices.SortedStableFunc(access.UsersWith(state, access.HasLeafToken), byName) {
		userStart := len(known) // the index at which this user's entries begin
		for _, token := range user.LoginTokens() {
			endReason := user.TokenEnd(token, state.Now)
			if !token.Leaf || user.Status == bus.Revoked || endReason == bus.TokenRevoked || endReason == bus.TokenGrantEnded {
				continue
			}

			// Add the token to the user's entry for its account, or start a new entry.
			if i := slices.IndexFunc(known[userStart:], func(s Site) bool { return s.Account == token.Account }); i >= 0 {
				known[userStart+i].Tokens = append(known[userStart+i].Tokens, token.ID)
			} else {
				known = append(known, Site{user.Handle, token.Account, user.Key.NKey(), []string{token.ID}})
			}
		}
	}
	return known
}

// Subject returns the subject of a JetStream API call, such as STREAM.LIST, at a site.
func Subject(site bus.Handle, call string) string { return "$JS." + string(site) + ".API." + call }

// DomainOf returns the JetStream domain that a mirror or source reads from, given an API prefix of the form
// $JS.DOMAIN.API. It returns "" if external is nil, or has no domain that could be a site's name.
func DomainOf(external *jsapi.External) bus.Handle {
	if external == nil {
		return ""
	}

	rest, hasPrefix := strings.CutPrefix(external.APIPrefix, "$JS.")
	name, hasSuffix := strings.CutSuffix(rest, ".API")
	if domain, err := bus.ParseHandle(name); err == nil && hasPrefix && hasSuffix {
		return domain
	}
	return ""
}

// IsInCluster reports whether a site's mirror or source reads one of the cluster's streams.
func IsInCluster(origin jsapi.Selection) bool { return DomainOf(origin.External) == protocol.HubDomain }

// Streams is a site's response to STREAM.LIST.
type Streams struct {
	List  []jsapi.StreamInfo `json:"streams"`
	Total int                `json:"total"`
}

// IsComplete reports whether List has all of the site's streams.
func (s Streams) IsComplete() bool { return len(s.List) >= s.Total }

// Find returns the named stream.
func (s Streams) Find(name string) (jsapi.StreamInfo, bool) {
	i := slices.IndexFunc(s.List, func(info jsapi.StreamInfo) bool { return info.Config.Name == name })
	if i < 0 {
		return jsapi.StreamInfo{}, false
	}
	return s.List[i], true
}

// ListStreams asks a remote site for the first page of its streams, which holds up to 256. It leaves out replicated
// streams that have no leader, because a follower's state may be out of date.
func ListStreams(ctx context.Context, nc *nats.Conn, site bus.Handle) (s Streams, err error) {
	if err := Request(ctx, nc, site, "STREAM.LIST", jsapi.Fields{}, &s); err != nil {
		return Streams{}, err
	}
	s.List = slices.DeleteFunc(s.List, func(info jsapi.StreamInfo) bool { return len(info.Cluster.Replicas) > 0 && info.Cluster.Leader == "" })
	return s, nil
}

// Request sends a JetStream API call, such as STREAM.LIST, to a remote site and decodes the response. It waits until
// ctx is done, and returns ErrNoAnswer if no response arrives.
func Request(ctx context.Context, nc *nats.Conn, site bus.Handle, call string, request jsapi.Fields, into any) error {
	body, err := json.Marshal(request)
	if err != nil {
		return err
	}

	m, err := nc.RequestWithContext(ctx, Subject(site, call), body)
	if err != nil {
		return ErrNoAnswer
	}
	return Decode(m.Data, into)
}

// Decode decodes a site's JetStream API response. If the response reports an error, Decode returns that error.
func Decode(response []byte, into any) error {
	var failure struct {
		Error *jsapi.Error `json:"error"`
	}
	if err := errors.Join(json.Unmarshal(response, &failure), json.Unmarshal(response, into)); err != nil {
		return fmt.Errorf("the site's answer is invalid: %w", err)
	}
	if failure.Error != nil {
		return failure.Error
	}
	return nil
}
