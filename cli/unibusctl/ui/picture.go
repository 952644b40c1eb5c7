package ui

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/nodes"
	"unibus.internal/cli/unibusctl/term"
)

// States of a node.
const (
	leads = "leads" // healthy, and the JetStream meta leader
	up    = "ok"
	sick  = "sick" // reachable, but has a problem
	down  = "down"
)

// picture is the data of the cluster page.
type picture struct {
	Say      string        `json:"say"`   // the summary in one sentence
	Short    string        `json:"short"` // the summary in two words; empty: no problem
	Off      bool          `json:"off"`   // no node serves
	Stations []station     `json:"stations"`
	Wrong    []trouble     `json:"wrong"`   // the worst first
	Calm     string        `json:"calm"`    // shown if there is no problem: the next task
	Upgrade  string        `json:"upgrade"` // an upgrade that is not finished; empty: there is none
	Finish   string        `json:"finish"`  // the next command for it
	Rate     []float64     `json:"rate"`    // messages per second, for each of the last minutes; empty: not known
	Ends     []certificate `json:"ends"`
	Disks    []disk        `json:"disks"`
	Streams  []filled      `json:"streams"` // the fullest first
	Saved    *saved        `json:"saved,omitempty"`
}

// backupInfo describes the latest backup. At is zero if none is recorded.
type saved struct {
	At  time.Time `json:"at"`
	Old bool      `json:"old"` // older than maxBackupAge
	Say string    `json:"say"` // its size, and the machine that has it
}

// maxBackupAge is the age at which the nightly backup counts as overdue.
const backupsEvery = 26 * time.Hour

type station struct {
	Name  string     `json:"name"`
	Is    string     `json:"is"`
	Word  string     `json:"word"`
	More  string     `json:"more"`
	Since *time.Time `json:"since,omitempty"`

	serves bool // a degraded node may still serve
}

// trouble is a problem, with the commands that repair it.
type trouble struct {
	At   []string `json:"at"` // names of nodes
	Warn bool     `json:"warn"`
	What string   `json:"what"`
	Then string   `json:"then"` // the consequence
	On   string   `json:"on"`   // the node on which to run the commands; empty: any machine
	Next []string `json:"next"`
}

type certificate struct {
	For  string         `json:"for"`
	Days map[string]int `json:"days"` // days left by node; a missing node is not known
}

type disk struct {
	Node string `json:"node"`
	bus.NodeSpace
}

// filled is a stream, with what happens when it is full.
type filled struct {
	Holds string `json:"holds"`
	Led   string `json:"led"` // name of the leading node
	Then  string `json:"then"`
	bus.NodeStream
}

// unfinished returns a reminder of an upgrade that is not finished, and the next command.
func unfinished(known *bus.Cluster) (say, next string) {
	switch {
	case known.Level >= known.NewestLevel:
		return "", ""
	case len(known.Older) > 0:
		return "An upgrade is under way: " + strings.Join(known.Older, ", ") + " run an older release.", "unibusctl cluster rollout upgrade"
	}
	return "The upgrade is not finished: the cluster still writes as the older release did. When no node has to go back to it:", "unibusctl cluster rollout finish"
}

// node is what is known about one node.
type node struct {
	name   string
	health *nodes.Health    // its own answer; nil: its address is not known
	told   *bus.ClusterNode // what another node reports about it; nil: no report
}

// buildClusterView computes the cluster page from what the nodes report about themselves (health) and about each
// other (cluster). local means that all nodes run on this machine.
func draw(health []nodes.Health, known *bus.Cluster, now time.Time, local bool) picture {
	var all []node
	named := true
	for i, h := range health {
		all = append(all, node{name: cmp.Or(h.Node, nickname(h.URL)), health: &health[i]})
		named = named && h.Node != ""
	}
	if known != nil {
		for i, k := range known.Nodes {
			at := slices.IndexFunc(all, func(n node) bool { return n.name == k.Node })
			if at < 0 {
				at, all = len(all), append(all, node{name: k.Node})
			}
			all[at].told = &known.Nodes[i]
		}
	}
	if named { // otherwise they stay in the order of the settings
		slices.SortFunc(all, func(a, b node) int { return cmp.Compare(a.name, b.name) })
	}
	p := picture{Stations: []station{}, Wrong: []trouble{}, Rate: []float64{}, Ends: []certificate{}, Disks: []disk{}, Streams: []filled{}}
	serve, answer := 0, 0
	for _, n := range all {
		s, t := n.judge()
		if s.serves {
			serve++
		}
		if s.Is != down {
			answer++
		}
		p.Stations = append(p.Stations, s)
		if t != nil {
			p.Wrong = append(p.Wrong, *t)
		}
	}
	p.Off = serve == 0 && len(all) > 0
	p.sentence(answer)
	if p.Off || 2*answer < len(all) { // a node that still serves will lose its lease soon
		p.together(len(all) - answer)
	}
	if answer == 0 && len(all) > 0 && !local { // the fault may be in the local network
		p.Say, p.Short = "This machine reaches no node.", "no connection"
		for i := range p.Stations {
			p.Stations[i].Word = "not reached"
		}
		p.Wrong = []trouble{{
			At: names(all), What: "No node answers this machine", Then: "Its network, VPN or name service may be gone. Ask from another machine before you wake anybody.",
			Next: []string{"unibusctl cluster status"},
		}}
	}
	for i := range p.Wrong {
		if local { // on this machine make up starts whatever is down
			p.Wrong[i].On, p.Wrong[i].Next = "", []string{"make up"}
		}
	}
	for _, n := range all {
		if n.told != nil {
			for _, w := range n.told.Warnings {
				p.Wrong = append(p.Wrong, troubleOf(n.name, w, true))
			}
		}
	}
	if known != nil {
		for _, l := range known.Limits {
			if l.Soon(now) {
				what := term.Printable(l.String())
				p.Wrong = append(p.Wrong, trouble{At: names(all), Warn: true, What: strings.ToUpper(what[:1]) + what[1:], Next: []string{term.Printable(l.Next)}})
			}
		}
	}
	p.figures(all, now)
	return p
}

func names(all []node) []string {
	out := make([]string, len(all))
	for i, n := range all {
		out[i] = n.name
	}
	return out
}

// nickname returns a name for a node that has never reported its own: the first part
// of its host name, or its port.
func nickname(url string) string {
	host, port, _ := strings.Cut(nodes.HostPort(url), ":")
	if net.ParseIP(host) == nil {
		first, _, _ := strings.Cut(host, ".")
		return first
	}
	return ":" + port
}

// mergeQuorumLoss replaces the problems of single nodes with one for the lost quorum. downCount is the number of
// nodes that are down.
func (p *picture) together(gone int) {
	all := trouble{What: "The nodes have no quorum", Then: "Until two nodes serve, nobody new is let in, nothing is stored, and nobody can be revoked."}
	if gone > 0 {
		all.What = fmt.Sprintf("%s of %s nodes down", number(gone), strings.ToLower(number(len(p.Stations))))
	}
	for _, t := range p.Wrong {
		if t.Warn && gone > 0 {
			continue // this node only waits for a quorum
		}
		all.At = append(all.At, t.At...)
		all.On = t.On
		for _, next := range t.Next {
			if !slices.Contains(all.Next, next) {
				all.Next = append(all.Next, next)
			}
		}
	}
	if len(all.At) > 1 {
		all.On = strings.Join(all.At, " and ")
	}
	p.Wrong = []trouble{all}
}

// reserve is the consequence of losing one node.
const reserve = "The others serve everybody. If one more fails, nothing can change."

func (s station) well() bool { return s.Is == up || s.Is == leads }

// judge returns the state of a node, and its problem if it has one. The node's own
// answer takes precedence over what others report, because they wait some seconds
// before they call a node silent.
func (n node) judge() (station, *trouble) {
	s := station{Name: n.name, Is: up, Word: "serves", serves: true}
	wrong := func(is, word, what, then string, next ...string) (station, *trouble) {
		s.Is, s.Word, s.serves = is, word, false
		return s, &trouble{At: []string{n.name}, Warn: is == sick, What: what, Then: then, On: n.name, Next: next}
	}
	start := "sudo systemctl start "
	switch h := n.health; {
	case h != nil && !h.Reached:
		return wrong(down, "down", n.name+" does not answer", reserve, start+"unibus.target")
	case h != nil && !h.Ready && strings.Contains(h.Error, "own nats-server"):
		return wrong(down, "down", "The server on "+n.name+" does not answer", reserve, start+"unibus-nats")
	case n.told != nil && len(n.told.Faults) > 0:
		f := troubleOf(n.name, n.told.Faults[0], true)
		then := "It has left service, and returns by itself after the repair."
		if s.serves = n.told.Status == bus.NodeServes && (h == nil || h.Ready); s.serves {
			then = "It stays in service, because the others could not do without it."
		}
		f.Then = then
		s.Is, s.Word, s.More = sick, "sick", n.told.Faults[0].What
		return s, &f
	case h != nil && !h.Ready:
		return wrong(sick, "waits", n.name+" answers, but is not ready", term.Printable(h.Error), "journalctl -u unibus-membership -n 50")
	case h == nil && n.told.Status == bus.NodeSilent:
		return wrong(down, "silent", "Nothing is heard of "+n.name, reserve, start+"unibus.target")
	case h == nil && n.told.Status != bus.NodeServes:
		return wrong(sick, "waits", n.name+" may not serve", term.Printable(n.told.Why), "journalctl -u unibus-membership -n 50")
	}
	if n.told != nil {
		if s.Word = "up to date"; n.told.MetaLeader {
			s.Is, s.Word = leads, "leads"
		}
	}
	return s, nil
}

// troubleOf converts a fault that a node reports about itself. The command in f.Next
// ends with ", on NODE" unless it can run anywhere.
func troubleOf(node string, f bus.NodeFault, warn bool) trouble {
	next, on, _ := strings.Cut(term.Printable(f.Next), ", on ")
	return trouble{At: []string{node}, Warn: warn, What: node + ": " + term.Printable(f.What), On: on, Next: []string{next}}
}

var numbers = []string{"No", "One", "Two", "Three", "Four", "Five", "Six", "Seven", "Eight", "Nine", "Ten", "Eleven", "Twelve"}

// number returns a number as a word that begins a sentence.
func number(n int) string {
	if n < len(numbers) {
		return numbers[n]
	}
	return fmt.Sprint(n)
}

// setSummary sets Summary and ShortSummary. reachable is the number of nodes that are not down.
func (p *picture) sentence(answer int) {
	var bad []station
	for _, s := range p.Stations {
		if !s.well() {
			bad = append(bad, s)
		}
	}
	names := make([]string, len(bad))
	for i, s := range bad {
		names[i] = s.Name
	}
	list := strings.Join(names, " and ")
	switch {
	case len(p.Stations) == 0:
		p.Say = "The nodes are being asked."
	case len(bad) == 0 && len(p.Stations) == 1:
		p.Say = p.Stations[0].Name + " serves."
	case len(bad) == 0:
		p.Say = fmt.Sprintf("All %s nodes serve.", strings.ToLower(number(len(p.Stations))))
	case answer == 0:
		p.Say, p.Short = "No node answers.", "no answer"
	case p.Off:
		p.Say, p.Short = "No quorum. Nothing can change.", "no quorum"
	case len(bad) > 1 && slices.ContainsFunc(bad, func(s station) bool { return s.serves }):
		p.Say, p.Short = list+" have problems.", fmt.Sprint(len(bad), " faulty")
	case len(bad) > 1:
		p.Say, p.Short = list+" do not serve.", fmt.Sprint(len(bad), " down")
	case bad[0].Is == down:
		p.Say, p.Short = list+" is down. Nobody is cut off.", list+" down"
	default:
		p.Say, p.Short = list+" does not serve as it should.", list+" "+bad[0].Word
	}
}

// mostDrawn is how many streams the page shows, the fullest first.
const mostDrawn = 12

// holds says what each stream contains, except for those of rooms, and what happens
// when it is full. The default is that changes are refused.
var holds = map[string][2]string{
	"KV_UNIBUS_users":     {"users, rooms and members"},
	"KV_UNIBUS_room_keys": {"keys of encrypted rooms"}, "KV_UNIBUS_invites": {"invites"}, "KV_UNIBUS_handles": {"names of users"},
	"KV_UNIBUS_nonces": {"requests of the last minutes", "requests are refused"},
	"OBJ_UNIBUS_blobs": {"files", "uploads are refused"}, "UNIBUS_AUDIT": {"what happened", "the oldest entries go"},
	"UNIBUS_ACCESS": {"whose access has changed", "the oldest entries go"},
}

var shownTo = map[string]string{"server": "users", "api": "the API's callers", "route": "other nodes"}

// figures sets the certificates, disks, streams and message rates. It skips nodes that
// are down, because nothing is known about them.
func (p *picture) figures(all []node, now time.Time) {
	days := map[string]map[string]int{}
	until := func(role, node string, at time.Time) {
		if days[role] == nil {
			days[role] = map[string]int{}
		}
		days[role][node] = int(at.Sub(now).Hours() / 24)
	}
	for i, n := range all {
		if p.Stations[i].Is == down {
			continue
		}
		if n.health != nil && n.health.Until != nil {
			until("api", n.name, *n.health.Until)
		}
		if n.told == nil {
			continue
		}
		for _, c := range n.told.Certificates {
			until(c.Role, n.name, c.NotAfter)
		}
		p.Disks = append(p.Disks, disk{n.name, n.told.Space})
		for _, s := range n.told.Streams {
			f := filled{Holds: s.Stream, Led: n.name, Then: "changes are refused", NodeStream: s}
			if room, is := strings.CutPrefix(s.Stream, bus.RoomStream("")); is {
				f.Holds, f.Then = "room "+room, "the oldest messages go"
			} else if known, is := holds[s.Stream]; is {
				f.Holds, f.Then = known[0], cmp.Or(known[1], f.Then)
			}
			p.Streams = append(p.Streams, f)
		}
		for len(p.Rate) < len(n.told.Messages) {
			p.Rate = append([]float64{0}, p.Rate...)
		}
		for j, m := range n.told.Messages { // the last element is the newest minute
			p.Rate[len(p.Rate)-len(n.told.Messages)+j] += float64(m) / 60
		}
	}
	slices.SortFunc(p.Streams, func(a, b filled) int {
		return cmp.Or(cmp.Compare(float64(b.Bytes)/float64(b.MaxBytes), float64(a.Bytes)/float64(a.MaxBytes)), cmp.Compare(a.Holds, b.Holds))
	})
	p.Streams = p.Streams[:min(len(p.Streams), mostDrawn)]
	next, first := "", 0
	for _, role := range []string{"server", "api", "route"} {
		if days[role] == nil {
			continue
		}
		p.Ends = append(p.Ends, certificate{For: shownTo[role], Days: days[role]})
		for node, d := range days[role] {
			if next == "" || d < first || d == first && node < next {
				next, first = node, d
			}
		}
	}
	if p.Calm = "Nothing to do."; next != "" {
		p.Calm += fmt.Sprintf(" Next: a certificate of %s ends in %d days.", next, first)
	}
}
