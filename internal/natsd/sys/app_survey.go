package sys

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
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
	// SkipsUsage leaves the accounts' usage and streams empty, which spares the servers two requests for each account.
	SkipsUsage bool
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
		return appSubjects{pingPrefix + "STATSZ", systemListsSubject, pingPrefix + "JSZ", pingPrefix + "CONNZ"}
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

	answered := slices.Sorted(maps.Keys(servers))
	if !s.SkipsUsage {
		answered, err = s.fetchUsageOfAll(ctx, accounts, answered)
	}

	list := bus.AppAccountList{Accounts: accounts, Missing: []string{}}
	for _, node := range slices.Sorted(slices.Values(s.Nodes)) {
		if !slices.Contains(answered, node) {
			list.Missing = append(list.Missing, node)
		}
	}
	return list, err
}

// fetchUsageOfAll fills in the streams and usage of the accounts in parallel. It returns those of the nodes that answered
// every request.
func (s AppSurvey) fetchUsageOfAll(ctx context.Context, accounts []bus.AppAccountInfo, nodes []string) (answered []string, err error) {
	respondersByAccount := make([][]string, len(accounts))
	errs := make([]error, len(accounts))
	var requests sync.WaitGroup
	for i := range accounts {
		requests.Go(func() { respondersByAccount[i], errs[i] = s.fetchUsage(ctx, &accounts[i], nodes) })
	}
	requests.Wait()

	answered = slices.Clone(nodes)
	for _, responders := range respondersByAccount {
		answered = slices.DeleteFunc(answered, func(node string) bool { return !slices.Contains(responders, node) })
	}
	return answered, errors.Join(errs...)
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

// usageReport is the part of a [Jsz] that a survey needs. An account can have thousands of consumers, and decoding all
// of their fields would take almost twice as long.
type usageReport struct {
	Accounts []struct {
		Name    string           `json:"name"`
		Storage uint64           `json:"storage"`
		Memory  uint64           `json:"memory"`
		Streams []replicaSummary `json:"stream_detail"`
	} `json:"account_details"`
}

// replicaSummary is the part of a [JszStream] that a survey needs.
type replicaSummary struct {
	Name      string `json:"name"`
	RaftGroup string `json:"stream_raft_group"`
	State     struct {
		Messages uint64 `json:"messages"`
		Bytes    uint64 `json:"bytes"`
	} `json:"state"`
	Cluster struct {
		Group  string `json:"raft_group"`
		Leader string `json:"leader"`
	} `json:"cluster"`
	Consumers []struct {
		Name string `json:"name"`
	} `json:"consumer_detail"`
}

// appStream converts r, a replica of a stream in account, to its API representation.
func (r replicaSummary) appStream(account bus.AppAccount) bus.AppStream {
	return bus.AppStream{
		Account: account, Name: r.Name, Memory: memoryGroupPattern.MatchString(r.RaftGroup), SingleReplica: r.Cluster.Group == "",
		Leader: r.Cluster.Leader, Messages: r.State.Messages, Bytes: r.State.Bytes,
	}
}

// fetchUsage asks the servers of nodes about an application account, and fills in its streams and usage in info. It
// returns the nodes that answered both the JetStream (JSZ) and the connection (CONNZ) request.
func (s AppSurvey) fetchUsage(ctx context.Context, info *bus.AppAccountInfo, nodes []string) (answered []string, err error) {
	// Both kinds of response are decoded into this type. Only CONNZ has num_connections.
	type response struct {
		usageReport
		IsConnz *int `json:"num_connections"`
		Total   int  `json:"total"`
	}

	// Never ask for the configurations of streams, which the account's programs can make as large as they like.
	account := info.Name.NATSAccount()
	jsz := JszRequest{Account: account, Streams: true, Consumers: !s.SkipsConsumers, RaftGroups: true}.To(s.subjects().jsz)
	connz := Request{s.subjects().connz, fmt.Sprintf(`{"auth":true,"acc":%q,"limit":1}`, account)}

	jszByNode := map[string]usageReport{}
	connections := map[string]int{}
	versions := map[string]string{}
	for r, askErr := range askAll[response](ctx, s.Conn, jsz, connz) {
		switch {
		case askErr != nil:
			err = askErr // the responses so far still count
		case r.Data == nil || !slices.Contains(nodes, r.Server.Name): // an error, or a server that wasn't asked about
		case r.Data.IsConnz != nil:
			connections[r.Server.Name] = r.Data.Total
			versions[r.Server.Name] = r.Server.Version
		default:
			jszByNode[r.Server.Name] = r.Data.usageReport
		}
		if len(jszByNode) == len(nodes) && len(connections) == len(nodes) {
			break
		}
	}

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
func mergeJsz(info *bus.AppAccountInfo, jszByNode map[string]usageReport) {
	replicasByStream := map[string][]placedReplica{}
	for _, node := range slices.Sorted(maps.Keys(jszByNode)) {
		for _, account := range jszByNode[node].Accounts {
			if account.Name != info.Name.NATSAccount() {
				continue
			}

			// Each server reports the whole cluster's usage, as far as it has heard, so take the highest figure.
			info.Usage.Disk = max(info.Usage.Disk, int64(account.Storage))
			info.Usage.Memory = max(info.Usage.Memory, int64(account.Memory))
			for i, s := range account.Streams {
				replicasByStream[s.Name] = append(replicasByStream[s.Name], placedReplica{&account.Streams[i], node})
			}
		}
	}

	// nats-server limits consumers per stream, so the usage to compare with that limit is the highest count, not the
	// sum.
	for _, replicas := range replicasByStream {
		s := mergeReplicas(info.Name, replicas)
		info.Streams = append(info.Streams, s)
		info.Usage.Consumers = max(info.Usage.Consumers, s.Consumers)
	}
	slices.SortFunc(info.Streams, func(x, y bus.AppStream) int { return cmp.Compare(x.Name, y.Name) })
	info.Usage.Streams = len(info.Streams)
}

// placedReplica is a replica together with the node that reported it.
type placedReplica struct {
	*replicaSummary
	node string
}

// mergeReplicas describes a stream from the reports about its replicas, of which there must be at least one.
func mergeReplicas(account bus.AppAccount, replicas []placedReplica) bus.AppStream {
	// Prefer the leader's report, and then any from a running Raft group. A server that is starting or stopping has no
	// group, and wrongly calls its replica the only one and itself the leader.
	best := replicas[0]
	for _, r := range replicas {
		if r.Cluster.Group != "" && (r.Cluster.Leader == r.node || best.Cluster.Group == "") {
			best = r
		}
	}
	stream := best.appStream(account)

	consumers := map[string]bool{} // a consumer may have fewer replicas than its stream, so no server knows them all
	for _, r := range replicas {
		stream.Nodes = append(stream.Nodes, r.node)
		for _, c := range r.Consumers {
			consumers[c.Name] = true
		}
	}
	stream.Consumers = len(consumers)
	return stream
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

		var report usageReport
		request := JszRequest{Account: a.Name, Streams: true, RaftGroups: true}
		err = errors.Join(err, m.ReadAtMost(ctx, request.Path(), maxPolledBytes, &report))
		for _, details := range report.Accounts {
			if details.Name != a.Name {
				continue
			}
			for _, replica := range details.Streams {
				streams = append(streams, replica.appStream(account))
			}
		}
	}

	slices.SortFunc(streams, func(x, y bus.AppStream) int { return cmp.Compare(x.FullName(), y.FullName()) })
	return streams, err
}
