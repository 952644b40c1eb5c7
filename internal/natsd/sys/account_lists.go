package sys

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"
)

// The account lists describe a server's application accounts, shares and leaf node settings. A server includes its
// metadata in reports and traces that any account can request, so the lists can't be kept there. Instead, each list is
// the destination of an unused subject mapping in ListsAccount. The server loads them together with the accounts that
// they describe, and reports them only to the system account and on its monitoring port.
//
// This package adds the lists to the metadata that it returns. Until a cluster has storage format level 13, the
// server's own metadata has them too, because the services of earlier releases look there.

const (
	// ConfigDigestKey is the key of a server's metadata that identifies the generated files that it has loaded.
	ConfigDigestKey = "unibus_config"
	// ListsAccount is the NATS account whose mappings hold the account lists.
	ListsAccount = "AUTH"
	// ListsSubject asks all servers for their account lists, in the control-plane account, CTRL.
	ListsSubject = "unibus.ask.servers.accounts"

	systemListsSubject = "$SYS.REQ.ACCOUNT." + ListsAccount + ".INFO"
	// listPrefix makes an empty list a valid subject.
	listPrefix = "="
)

// ListKeys returns the names of the account lists, which are both metadata keys and the sources of their mappings.
func ListKeys() []string {
	return []string{AppAccountsKey, AppSharesKey, LeafAccountsKey, leafAddressesKey, singleReplicaAccountsKey}
}

// EncodeList converts the text of an account list to a subject with a single token.
func EncodeList(text string) string {
	return listPrefix + strings.NewReplacer(".", "%2E", "%3A", ":", "%3D", "=").Replace(url.QueryEscape(text))
}

// DecodeList reverses [EncodeList]. It returns "" for a malformed subject.
func DecodeList(subject string) string {
	text, _ := url.QueryUnescape(strings.TrimPrefix(subject, listPrefix))
	return text
}

// HasLists reports whether metadata includes the account lists.
func HasLists(metadata map[string]string) bool {
	_, ok := metadata[AppAccountsKey]
	return ok
}

// needsLists reports whether a server with this metadata keeps its account lists in ListsAccount.
func needsLists(metadata map[string]string) bool {
	return metadata[ConfigDigestKey] != "" && !HasLists(metadata)
}

// accountInfo is a server's report about ListsAccount (nats-server monitor.go, AccountInfo).
type accountInfo struct {
	Mappings map[string][]struct {
		Subject string `json:"subject"`
	} `json:"mappings"`
}

// addListsTo returns a copy of a server's metadata that includes the account lists.
func (a accountInfo) addListsTo(metadata map[string]string) map[string]string {
	complete := map[string]string{}
	for _, key := range ListKeys() {
		if destinations := a.Mappings[key]; len(destinations) > 0 {
			complete[key] = DecodeList(destinations[0].Subject)
		}
	}
	maps.Copy(complete, metadata)
	return complete
}

// ServerMetadata is what one response of a server says about its configuration.
type ServerMetadata struct {
	ID, Name   string
	Metadata   map[string]string
	IsComplete bool // Metadata includes the server's account lists, if it has any
	ShowsLists bool // every account can read the lists
}

// ParseServerMetadata reads a server's response to STATSZ or [ListsSubject]. ok is false if data is no such response.
//
// Callers send both requests, because a configuration from before level 13 may not import ListsSubject.
func ParseServerMetadata(data []byte) (server ServerMetadata, ok bool) {
	var resp Response[accountInfo]
	if json.Unmarshal(data, &resp) != nil || resp.Server.ID == "" {
		return server, false
	}
	return metadataOf(resp), true
}

func metadataOf(resp Response[accountInfo]) ServerMetadata {
	server := ServerMetadata{
		ID: resp.Server.ID, Name: resp.Server.Name, Metadata: resp.Server.Metadata,
		IsComplete: !needsLists(resp.Server.Metadata), ShowsLists: HasLists(resp.Server.Metadata),
	}
	if !server.IsComplete && resp.Data != nil { // a STATSZ response has no "data"
		server.Metadata = resp.Data.addListsTo(server.Metadata)
		server.IsComplete = true
	}
	return server
}

// requestServers asks all servers for their metadata and account lists, and returns the results of the named nodes that
// respond within 2 s, by node name.
func requestServers(ctx context.Context, nc *nats.Conn, subjects appSubjects, nodes []string) (map[string]ServerMetadata, error) {
	servers := map[string]ServerMetadata{}
	for resp, err := range askAll[accountInfo](ctx, nc, Request{Subject: subjects.statsz}, Request{Subject: subjects.lists}) {
		if err != nil {
			return servers, err
		}
		if server := metadataOf(resp); server.IsComplete && slices.Contains(nodes, server.Name) {
			servers[server.Name] = server
		}
		if len(servers) == len(nodes) {
			break
		}
	}
	return servers, nil
}

// requestMetadata returns the metadata, including the account lists, of each of the named nodes that responds.
func requestMetadata(ctx context.Context, nc *nats.Conn, subjects appSubjects, nodes []string) (map[string]map[string]string, error) {
	servers, err := requestServers(ctx, nc, subjects, nodes)
	metadataByNode := map[string]map[string]string{}
	for node, server := range servers {
		metadataByNode[node] = server.Metadata
	}
	return metadataByNode, err
}

// NodesShowingLists returns those of the named nodes whose server lets every account read its account lists, or
// doesn't respond within 2 s. nc must be in the control-plane account, CTRL.
func NodesShowingLists(ctx context.Context, nc *nats.Conn, nodes []string) ([]string, error) {
	servers, err := requestServers(ctx, nc, controlSubjects(), nodes)
	return slices.DeleteFunc(slices.Clone(nodes), func(node string) bool {
		server, hasResponded := servers[node]
		return hasResponded && !server.ShowsLists
	}), err
}

// requestListsInto adds the account lists of the server that v describes to v.Metadata. nc must be in the system account.
func requestListsInto(ctx context.Context, nc *nats.Conn, v *Varz) error {
	v.ShowsLists = HasLists(v.Metadata)
	if !needsLists(v.Metadata) {
		return nil
	}

	m, err := nc.RequestWithContext(ctx, systemListsSubject, fmt.Appendf(nil, `{"server_name":%q,"exact_match":true}`, v.Name))
	if err != nil {
		return err
	}
	var resp Response[accountInfo]
	if err := json.Unmarshal(m.Data, &resp); err != nil || resp.Data == nil {
		return fmt.Errorf("no account lists in %.80q", m.Data)
	}
	v.Metadata = resp.Data.addListsTo(v.Metadata)
	return nil
}

// readListsInto adds the server's account lists to v.Metadata.
func (m *Monitor) readListsInto(ctx context.Context, v *Varz) error {
	v.ShowsLists = HasLists(v.Metadata)
	if !needsLists(v.Metadata) {
		return nil
	}

	var accountz struct {
		Account accountInfo `json:"account_detail"`
	}
	if err := m.ReadAtMost(ctx, "/accountz?acc="+ListsAccount, maxPolledBytes, &accountz); err != nil {
		return err
	}
	v.Metadata = accountz.Account.addListsTo(v.Metadata)
	return nil
}
