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
	IsSystem bool     // Conn is in the system account, and not in CTRL
	Nodes    []string // whose servers are asked
	// Includes selects the accounts; nil: all.
	Includes func(bus.AppAccount) bool
	// SkipsConsumers leaves the numbers of consumers at 0, which spares the servers listing them.
	SkipsConsumers bool
}

// appSubjects are the subjects of the requests to all servers.
type appSubjects struct{ statsz, jsz, connz string }

func (s AppSurvey) subjects() appSubjects {
	if s.IsSystem {
		const ping = "$SYS.REQ.SERVER.PING."
		return appSubjects{ping + "STATSZ", ping + "JSZ", ping + "CONNZ"}
	}
	return appSubjects{membersSubject, "sys.jsz", listSubject}
}

// Run returns the accounts that any server has, without their users. It waits up to 4 s for a server that does not answer, and
// lists it as missing.
func (s AppSurvey) Run(ctx context.Context) (bus.AppAccountList, error) {
	servers, err := requestMetadata(ctx, s.Conn, s.subjects().statsz, s.Nodes)
	if err != nil {
		return bus.AppAccountList{}, err
	}
	accounts := s.declaredBy(accountsOf(servers))
	addShares(accounts, sharesOf(servers))
	addLeafSettings(accounts, servers, s.Conn.MaxPayload())
	running := slices.Sorted(maps.Keys(servers))
	answered := make([][]string, len(accounts))
	errs := make([]error, len(accounts))
	var asking sync.WaitGroup
	for i := range accounts {
		asking.Go(func() { answered[i], errs[i] = s.measure(ctx, &accounts[i], running) })
	}
	asking.Wait()
	list := bus.AppAccountList{Accounts: accounts, Missing: []string{}}
	for _, node := range slices.Sorted(slices.Values(s.Nodes)) {
		lacksNode := func(nodes []string) bool { return !slices.Contains(nodes, node) }
		if lacksNode(running) || slices.ContainsFunc(answered, lacksNode) {
			list.Missing = append(list.Missing, node)
		}
	}
	return list, errors.Join(errs...)
}

// declaredBy returns the selected accounts of any of the servers. While a change is rolled out, the limits are those of the first
// server by name that has the account.
func (s AppSurvey) declaredBy(servers map[string]AppAccounts) []bus.AppAccountInfo {
	nodes := slices.Sorted(maps.Keys(servers))
	all := AppAccounts{}
	for _, node := range slices.Backward(nodes) {
		maps.Copy(all, servers[node])
	}
	accounts := []bus.AppAccountInfo{}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if s.Includes != nil && !s.Includes(name) {
			continue
		}
		a := bus.AppAccountInfo{
			Name: name, Declared: true, MissingOn: []string{}, Limits: all[name], Streams: []bus.AppStream{},
		}
		for _, node := range nodes {
			if _, has := servers[node][name]; !has {
				a.MissingOn = append(a.MissingOn, node)
			}
		}
		accounts = append(accounts, a)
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

func (r appReplica) stream(account bus.AppAccount) bus.AppStream {
	return bus.AppStream{
		Account: account, Name: r.Name, Memory: memoryGroupPattern.MatchString(r.Group), SingleReplica: r.Cluster.Group == "",
		Leader: r.Cluster.Leader, Messages: r.State.Messages, Bytes: r.State.Bytes,
	}
}

// measure fills in the streams and the usage of an account, and returns the nodes that have answered in full.
func (s AppSurvey) measure(ctx context.Context, a *bus.AppAccountInfo, nodes []string) (answered []string, err error) {
	type data struct {
		appJsz
		IsConnz *int `json:"num_connections"`
		Total   int  `json:"total"`
	}
	account := a.Name.NATSAccount()
	stores := map[string]appJsz{}
	connections := map[string]int{}
	versions := map[string]string{}
	err = requestAll(ctx, s.Conn, map[string]string{
		s.subjects().jsz:   fmt.Sprintf(`{"account":%q,"streams":true,"consumer":%t,"raft":true}`, account, !s.SkipsConsumers),
		s.subjects().connz: fmt.Sprintf(`{"auth":true,"acc":%q,"limit":1}`, account),
	}, func(r serverResponse[data]) (enough bool) {
		switch {
		case r.Data == nil || !slices.Contains(nodes, r.Server.Name):
		case r.Data.IsConnz != nil:
			connections[r.Server.Name] = r.Data.Total
			versions[r.Server.Name] = r.Server.Version
		default:
			stores[r.Server.Name] = r.Data.appJsz
		}
		return len(stores) == len(nodes) && len(connections) == len(nodes)
	})
	for node, count := range connections {
		a.Usage.Connections += count
		if _, ok := stores[node]; ok {
			answered = append(answered, node)
		}
	}
	a.StrictWildcards = hasStrictWildcards(nodes, versions)
	mergeStores(a, stores)
	return answered, err
}

// mergeStores combines what the servers, by name, hold of an account.
func mergeStores(a *bus.AppAccountInfo, stores map[string]appJsz) {
	streams := map[string]bus.AppStream{}
	consumers := map[[2]string]bool{} // a consumer may have fewer replicas than its stream, so no server knows them all
	for _, node := range slices.Sorted(maps.Keys(stores)) {
		for _, held := range stores[node].Accounts {
			if held.Name != a.Name.NATSAccount() {
				continue
			}
			a.Usage.Disk = max(a.Usage.Disk, held.Disk)
			a.Usage.Memory = max(a.Usage.Memory, held.Memory)
			for _, r := range held.Streams {
				earlier, isKnown := streams[r.Name]
				s := earlier
				// While a server starts or stops, it describes its replica as the only one, and itself as the leader.
				isInGroup := r.Cluster.Group != ""
				if !isKnown || (isInGroup && (r.Cluster.Leader == node || earlier.SingleReplica)) {
					s = r.stream(a.Name)
					s.Consumers = earlier.Consumers
				}
				s.Nodes = append(earlier.Nodes, node)
				for _, c := range r.Consumers {
					if key := [2]string{r.Name, c.Name}; !consumers[key] {
						consumers[key] = true
						s.Consumers++
					}
				}
				streams[r.Name] = s
			}
		}
	}
	for _, s := range streams {
		a.Streams = append(a.Streams, s)
		a.Usage.Consumers = max(a.Usage.Consumers, s.Consumers)
	}
	slices.SortFunc(a.Streams, func(x, y bus.AppStream) int { return cmp.Compare(x.Name, y.Name) })
	a.Usage.Streams = len(a.Streams)
}

// AppStreams returns the server's own replicas of the streams of application accounts, sorted by their full names, without nodes
// and consumers. If an account cannot be read, it returns the others with the error.
func (m *Monitor) AppStreams(ctx context.Context) (streams []bus.AppStream, err error) {
	all, err := m.Jsz(ctx)
	if err != nil {
		return nil, err
	}
	for _, a := range all.Accounts {
		account, isApp := bus.AppAccountOf(a.Name)
		if !isApp {
			continue
		}
		var j appJsz
		err = errors.Join(err, m.get(ctx, "/jsz?streams=true&raft=true&acc="+a.Name, &j))
		for _, held := range j.Accounts {
			for _, r := range held.Streams {
				streams = append(streams, r.stream(account))
			}
		}
	}
	slices.SortFunc(streams, func(x, y bus.AppStream) int { return cmp.Compare(x.FullName(), y.FullName()) })
	return streams, err
}
