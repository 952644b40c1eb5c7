package sys

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"sync"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

// AppSurvey asks the servers about their application accounts.
type AppSurvey struct {
	Conn     *nats.Conn
	IsSystem bool     // Conn is in the system account, rather than the control-plane account
	Nodes    []string // the nodes whose servers are asked
	// Includes selects the accounts; nil: all.
	Includes func(bus.AppAccount) bool
	// SkipsConsumers leaves the numbers of consumers at 0, which spares the servers listing them.
	SkipsConsumers bool
}

// appSubjects are the subjects of the requests to all servers.
type appSubjects struct{ statsz, lists, jsz, connz string }

// controlSubjects returns the names under which the control-plane account imports the monitoring subjects.
func controlSubjects() appSubjects {
	return appSubjects{membersSubject, ListsSubject, "sys.jsz", listSubject}
}

// subjects returns the monitoring subjects for s.Conn.
func (s AppSurvey) subjects() appSubjects {
	if s.IsSystem {
		const ping = "$SYS.REQ.SERVER.PING."
		return appSubjects{ping + "STATSZ", systemListsSubject, ping + "JSZ", ping + "CONNZ"}
	}
	return controlSubjects()
}

// Run returns the application accounts that any server has, with their limits, usage and streams, but without their
// users. It waits up to 4 s for a server that doesn't answer, and then lists it as missing.
func (s AppSurvey) Run(ctx context.Context) (bus.AppAccountList, error) {
	servers, err := requestMetadata(ctx, s.Conn, s.subjects(), s.Nodes)
	if err != nil {
		return bus.AppAccountList{}, err
	}

	accounts := s.mergeAccounts(accountsOf(servers))
	addShares(accounts, sharesOf(servers))
	addLeafSettings(accounts, servers, s.Conn.MaxPayload())
	markAcceptedSingleReplicas(accounts, servers)

	// Query the usage of all accounts in parallel.
	responsive := slices.Sorted(maps.Keys(servers))
	respondersByAccount := make([][]string, len(accounts))
	errs := make([]error, len(accounts))
	var requests sync.WaitGroup
	for i := range accounts {
		requests.Go(func() { respondersByAccount[i], errs[i] = s.fetchUsage(ctx, &accounts[i], responsive) })
	}
	requests.Wait()

	// A node is missing if it failed to answer any of the requests.
	list := bus.AppAccountList{Accounts: accounts, Missing: []string{}}
	for _, node := range slices.Sorted(slices.Values(s.Nodes)) {
		lacksNode := func(nodes []string) bool { return !slices.Contains(nodes, node) }
		if lacksNode(responsive) || slices.ContainsFunc(respondersByAccount, lacksNode) {
			list.Missing = append(list.Missing, node)
		}
	}
	return list, errors.Join(errs...)
}

// mergeAccounts returns the selected accounts that any of the servers has, sorted by name, each with the nodes that
// lack it.
func (s AppSurvey) mergeAccounts(servers map[string]AppAccounts) []bus.AppAccountInfo {
	// The servers can disagree while a change is rolled out. Copy in reverse order, so that the first node by name
	// wins.
	nodes := slices.Sorted(maps.Keys(servers))
	limits := AppAccounts{}
	for _, node := range slices.Backward(nodes) {
		maps.Copy(limits, servers[node])
	}

	accounts := []bus.AppAccountInfo{}
	for _, name := range slices.Sorted(maps.Keys(limits)) {
		if s.Includes != nil && !s.Includes(name) {
			continue
		}
		account := bus.AppAccountInfo{
			Name: name, Declared: true, MissingOn: []string{}, Limits: limits[name], Streams: []bus.AppStream{},
		}
		for _, node := range nodes {
			if _, has := servers[node][name]; !has {
				account.MissingOn = append(account.MissingOn, node)
			}
		}
		accounts = append(accounts, account)
	}
	return accounts
}

// appJsz is a server's JSZ about one application account. The request never asks for the configurations of streams, which
// the account's programs can make as large as they like.
type appJsz struct {
	Accounts []struct {
		Name    string       `json:"name"`
		Disk    int64        `json:"storage"` // on all servers, as far as this one has heard
		Memory  int64        `json:"memory"`
		Streams []appReplica `json:"stream_detail"`
	} `json:"account_details"`
}

type appReplica struct {
	Name  string `json:"name"`
	Group string `json:"stream_raft_group"` // set even for a stream with one replica
	State struct {
		Messages uint64 `json:"messages"`
		Bytes    uint64 `json:"bytes"`
	} `json:"state"`
	Cluster struct {
		Leader string `json:"leader"`
		Group  string `json:"raft_group"` // empty with one replica
	} `json:"cluster"`
	Consumers []struct {
		Name string `json:"name"`
	} `json:"consumer_detail"`
}

// memoryGroupPattern matches the group of a memory stream (nats-server jetstream_cluster.go, groupName). A stream cannot change
// its kind of storage.
var memoryGroupPattern = regexp.MustCompile(`^S-R[0-9]+M-`)

// stream converts r, a replica of a stream in account, to its API representation.
func (r appReplica) stream(account bus.AppAccount) bus.AppStream {
	return bus.AppStream{
		Account: account, Name: r.Name, Memory: memoryGroupPattern.MatchString(r.Group), SingleReplica: r.Cluster.Group == "",
		Leader: r.Cluster.Leader, Messages: r.State.Messages, Bytes: r.State.Bytes,
	}
}

// fetchUsage asks the servers of nodes about an application account, and fills in its streams and usage in info. It
// returns the nodes that answered both the JetStream (JSZ) and the connection (CONNZ) request.
func (s AppSurvey) fetchUsage(ctx context.Context, info *bus.AppAccountInfo, nodes []string) (answered []string, err error) {
	// Both kinds of response are decoded into this type. Only CONNZ has num_connections.
	type response struct {
		appJsz
		IsConnz *int `json:"num_connections"`
		Total   int  `json:"total"`
	}

	account := info.Name.NATSAccount()
	jszByNode := map[string]appJsz{}
	connections := map[string]int{}
	versions := map[string]string{}

	err = requestAll(ctx, s.Conn, map[string]string{
		s.subjects().jsz:   fmt.Sprintf(`{"account":%q,"streams":true,"consumer":%t,"raft":true}`, account, !s.SkipsConsumers),
		s.subjects().connz: fmt.Sprintf(`{"auth":true,"acc":%q,"limit":1}`, account),
	}, func(r serverResponse[response]) (enough bool) {
		switch {
		case r.Data == nil || !slices.Contains(nodes, r.Server.Name): // an error, or a server that wasn't asked about
		case r.Data.IsConnz != nil:
			connections[r.Server.Name] = r.Data.Total
			versions[r.Server.Name] = r.Server.Version
		default:
			jszByNode[r.Server.Name] = r.Data.appJsz
		}
		return len(jszByNode) == len(nodes) && len(connections) == len(nodes)
	})

	for node, count := range connections {
		info.Usage.Connections += count
		if _, ok := jszByNode[node]; ok {
			answered = append(answered, node)
		}
	}
	info.StrictWildcards = hasStrictWildcards(nodes, versions)
	mergeJsz(info, jszByNode)
	return answered, err
}

// mergeJsz fills in the streams and storage usage of an application account in info. Each server's JSZ response
// describes only the replicas on that server, so it merges them into one description per stream.
func mergeJsz(info *bus.AppAccountInfo, jszByNode map[string]appJsz) {
	streams := map[string]bus.AppStream{}
	seenConsumers := map[[2]string]bool{} // a consumer may have fewer replicas than its stream, so no server knows them all
	for _, node := range slices.Sorted(maps.Keys(jszByNode)) {
		for _, account := range jszByNode[node].Accounts {
			if account.Name != info.Name.NATSAccount() {
				continue
			}

			// Each server reports the whole cluster's usage, as far as it has heard, so take the highest figure.
			info.Usage.Disk = max(info.Usage.Disk, account.Disk)
			info.Usage.Memory = max(info.Usage.Memory, account.Memory)
			for _, replica := range account.Streams {
				soFar, isKnown := streams[replica.Name]
				merged := soFar
				// A server that is starting or stopping has no Raft group, and wrongly calls its replica the only one
				// (SingleReplica) and itself the leader.
				isInGroup := replica.Cluster.Group != ""

				// Use this replica's description of the stream if it is the first, or better than the one so far.
				if !isKnown ||
					(isInGroup && (replica.Cluster.Leader == node || // it comes from the real leader
						soFar.SingleReplica)) { // the one so far came from a server without a group
					merged = replica.stream(info.Name)
					merged.Consumers = soFar.Consumers
				}

				// Whichever description is used, the nodes and the distinct consumers accumulate over all replicas.
				merged.Nodes = append(soFar.Nodes, node)
				for _, c := range replica.Consumers {
					if key := [2]string{replica.Name, c.Name}; !seenConsumers[key] {
						seenConsumers[key] = true
						merged.Consumers++
					}
				}
				streams[replica.Name] = merged
			}
		}
	}

	// nats-server limits consumers per stream, so the usage to compare with that limit is the highest count, not the
	// sum.
	for _, s := range streams {
		info.Streams = append(info.Streams, s)
		info.Usage.Consumers = max(info.Usage.Consumers, s.Consumers)
	}
	slices.SortFunc(info.Streams, func(x, y bus.AppStream) int { return cmp.Compare(x.Name, y.Name) })
	info.Usage.Streams = len(info.Streams)
}

// AppStreams returns the local server's replicas of the streams in application accounts, sorted by full name. Their
// nodes and consumers aren't filled in. If an account can't be read, it returns the others along with the error.
func (m *Monitor) AppStreams(ctx context.Context) (streams []bus.AppStream, err error) {
	summary, err := m.Jsz(ctx)
	if err != nil {
		return nil, err
	}

	for _, a := range summary.Accounts {
		account, isApp := bus.AppAccountOf(a.Name)
		if !isApp {
			continue
		}

		var accountJsz appJsz
		err = errors.Join(err, m.ReadAtMost(ctx, "/jsz?streams=true&raft=true&acc="+a.Name, maxPolledBytes, &accountJsz))
		for _, details := range accountJsz.Accounts {
			for _, r := range details.Streams {
				streams = append(streams, r.stream(account))
			}
		}
	}

	slices.SortFunc(streams, func(x, y bus.AppStream) int { return cmp.Compare(x.FullName(), y.FullName()) })
	return streams, err
}
