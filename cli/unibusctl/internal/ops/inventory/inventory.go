package inventory

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/internal/wording"
)

// FileName is the name of the inventory in a cluster directory.
const FileName = "nodes.env"

// Inventory is nodes.env: which nodes form the cluster and how they are
// reached. The file can also be sourced by a shell, so values are plain:
//
//	UNIBUS_CLUSTER=unibus
//	ROUTE_NETWORK=private          # routes run over public or private addresses
//	NATS_PORT=4250 API_PORT=8470   # optional; these are the defaults
//	STORAGE_GB=16                  # optional; this is the default and the smallest value
//	CONNECTION_PACING=auto         # optional; or off, or new connections per second during an overload
//	CATCH_UP=on                    # optional; off skips the catch-up run before each start of nats-server
//	API_AUTHORITIES=bus.corp.net   # optional; HOST or HOST:PORT of load balancers, a comma list
//	NODE_1="n1 ssh=root@host1 public=198.18.0.1 private=10.0.0.1"
//	NODE_2="n2 ssh=root@host2 public=198.18.0.2 private=10.0.0.2 also=bus2.lan nats=4251"
//	ACCOUNT_1="shop disk=3GB"      # optional; an application account
//	SHARE_1="from=shop to=stats subjects=orders.>"  # optional; see bus.ParseShare
type Inventory struct {
	Path         string
	Cluster      string // the NATS cluster's name
	RouteNetwork string // "public" or "private"
	Nodes        []Node // sorted by the number in NODE_<number>

	APIAuthorities []string // names of load balancers: HOST, or HOST:PORT if the port is not 443
	StorageGB      int      // JetStream storage limit of each node, in GiB

	ConnectionPacing string // see package pacing; empty if it isn't set
	CatchUp          string // "on" or "off"; empty if it isn't set, which means on

	Accounts         []Account // application accounts, sorted by name
	AccountsDiskGB   int       // disk space that each node reserves for them, in GiB, in addition to StorageGB
	AccountsMemoryMB int       // memory that each node reserves for their memory streams, in MiB

	SetsAccountsDisk, SetsAccountsMemory bool // whether the file sets these values; if not, they are computed from the accounts

	Shares []bus.AppShare // exports and imports between the application accounts, sorted

	Backup        BackupSettings
	MetricsHashes []string // SHA-256 hashes of the secrets with which Prometheus may scrape the nodes
}

// minStorageGB is the default and minimum value of Inventory.StorageGB. The control-plane account CTRL gets an eighth of the
// storage, and its streams need an eighth of this value.
const minStorageGB = 16

// Node is one host of the cluster. Several nodes can share a host if their ports differ.
type Node struct {
	Name     string // server name, certificate SAN and directory name
	SSH      string // [USER@]HOST, for operators without a login of their own; empty if the node is not deployed by ssh
	Public   string // IP address or DNS name that clients and load balancers use
	Private  string // IP address or DNS name for other nodes; may be empty if routes are public
	AltNames string // more names and IP addresses that clients use, separated by commas
	Ports    Ports
	Line     int // line of the node's row, for error messages

	// SharedNames is a space-separated list of all nodes' names, for inclusion in this node's certificates. It is empty unless
	// some node's public address is an IP address. See setSharedNames.
	SharedNames string
}

// Ports are the ports of one node. The monitor and the admin listeners listen on
// loopback only.
type Ports struct {
	NATS, Route, Monitor, API, MembershipAdmin, AuthcalloutAdmin int

	Leaf int `json:",omitempty"` // 0 unless the inventory sets it: see LeafPort
}

// DefaultPorts returns the ports of a node for which the inventory names none.
func DefaultPorts() Ports {
	return Ports{NATS: 4250, Route: 6250, Monitor: 8222, API: 8470, MembershipAdmin: 9470, AuthcalloutAdmin: 9480}
}

// RouteHost returns the host to which other nodes connect their routes to n.
func (inv *Inventory) RouteHost(n Node) string {
	if inv.RouteNetwork == "private" {
		return n.Private
	}
	return n.Public
}

// RouteAddress returns the host:port to which other nodes connect their routes to n.
func (inv *Inventory) RouteAddress(n Node) string {
	return net.JoinHostPort(inv.RouteHost(n), strconv.Itoa(n.Ports.Route))
}

// Authorities returns the host names and ports that node n accepts as the target of a signed API request. They are the names
// in its certificate and those of the load balancers. Other nodes reject a request that was signed for n.
func (inv *Inventory) Authorities(n Node) []string {
	var authorities []string
	for _, host := range append(n.Addresses(), n.Name, "127.0.0.1", "localhost", "::1") {
		if hostPort := net.JoinHostPort(host, strconv.Itoa(n.Ports.API)); !slices.Contains(authorities, hostPort) {
			authorities = append(authorities, hostPort)
		}
	}

	for _, loadBalancer := range inv.APIAuthorities {
		if !slices.Contains(authorities, loadBalancer) {
			authorities = append(authorities, loadBalancer)
		}
	}
	return authorities
}

// Node finds a node by name.
func (inv *Inventory) Node(name string) (Node, error) {
	var names []string
	for _, n := range inv.Nodes {
		if n.Name == name {
			return n, nil
		}
		names = append(names, n.Name)
	}
	return Node{}, bus.E(bus.NotFound, "there is no node %q in %s, which lists only %s", name, inv.Path, strings.Join(names, ", "))
}

// Addresses returns the names and IP addresses of the node, without duplicates.
func (n Node) Addresses() []string {
	out := []string{n.Public}
	for _, a := range append([]string{n.Private}, strings.Split(n.AltNames, ",")...) {
		if a != "" && !slices.Contains(out, a) {
			out = append(out, a)
		}
	}
	return out
}

// Row formats the node as the value of a NODE_<number> line in the inventory file. It omits the ports.
func (n Node) Row() string {
	row := n.Name
	for _, field := range [][2]string{{"ssh", n.SSH}, {"public", n.Public}, {"private", n.Private}, {"also", n.AltNames}} {
		if field[1] != "" {
			row += " " + field[0] + "=" + field[1]
		}
	}
	return row
}

// NATSAddress returns the host:port for NATS clients.
func (n Node) NATSAddress() string { return net.JoinHostPort(n.Public, strconv.Itoa(n.Ports.NATS)) }

// APIAddress returns the host:port of the membership API.
func (n Node) APIAddress() string { return net.JoinHostPort(n.Public, strconv.Itoa(n.Ports.API)) }

func (n Node) NATSURL() string { return "tls://" + n.NATSAddress() }

func (n Node) APIURL() string { return "https://" + n.APIAddress() }

// ByName maps each port's key in the inventory file, such as "nats", to its field in p.
func (p *Ports) ByName() map[string]*int {
	return map[string]*int{
		"nats": &p.NATS, "route": &p.Route, "monitor": &p.Monitor, "api": &p.API,
		"membership_admin": &p.MembershipAdmin, "authcallout_admin": &p.AuthcalloutAdmin, leafPortName: &p.Leaf,
	}
}

// Read reads nodes.env. Every mistake in the file is an error with file
// and line. The addresses end up in certificates, routes and firewall rules,
// where a forgotten placeholder would be noticed much later.
func Read(path string) (*Inventory, error) {
	data, err := ReadBytes(path)
	if err != nil {
		return nil, unreadableInventoryError(err)
	}
	return Parse(path, data)
}

func unreadableInventoryError(err error) error {
	return bus.E(bus.Invalid, "cannot read the inventory of nodes: %w", err).WithHint("specify the file with --inventory FILE")
}

// Parse parses and validates the text of an inventory file. It doesn't read path, which it stores in the result and
// uses in error messages.
func Parse(path string, data []byte) (*Inventory, error) {
	decoded, err := userfile.DecodeText(path, data)
	if err != nil {
		return nil, err
	}

	p := &inventoryParser{
		inv:      &Inventory{Path: path, StorageGB: minStorageGB},
		nodeRows: map[int]assignment{}, accountRows: map[int]assignment{}, shareRows: map[int]assignment{}, lineOfKey: map[string]int{},
		defaults: DefaultPorts(),
	}

	for i, text := range strings.Split(string(decoded), "\n") {
		assignments, err := splitAssignments(text)
		if err != nil {
			return nil, p.errorf(i+1, "%w", err)
		}
		for _, a := range assignments {
			a.line = i + 1
			if err := p.assign(a); err != nil {
				return nil, err
			}
		}
	}

	return p.finish()
}

// assignment is one KEY=VALUE pair in the inventory file.
type assignment struct {
	key, value string
	line       int
}

var (
	assignmentPattern = regexp.MustCompile(`^\s*(?:export\s+)?([A-Za-z_][A-Za-z0-9_]*)=("[^"]*"|'[^']*'|[^\s"'#;&|<>()]*)`)
	wordPattern       = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)
	networkPattern    = regexp.MustCompile(`^(public|private)$`)
	switchPattern     = regexp.MustCompile(`^(on|off)$`)
	namePattern       = regexp.MustCompile(`^[a-z][a-z0-9-]{0,31}$`)
	hostPattern       = regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?(\.[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?)*$`)
	// sshPattern matches [USER@]HOST. HOST may be an ssh alias, and USER may be a domain user with an @ of its own.
	sshPattern         = regexp.MustCompile(`^([A-Za-z0-9_][A-Za-z0-9._+@-]*@)?[A-Za-z0-9_][A-Za-z0-9._:-]*$`)
	nodeKeyPattern     = regexp.MustCompile(`^NODE_([1-9][0-9]{0,2})$`)
	placeholderPattern = regexp.MustCompile(`(?i)change[_-]?me|replace[_-]?me|<[^>]*>|\btodo\b|\bxxx+\b|(^|\.)example(\.(com|net|org))?$|your[_-](host|server|address|ip)`)
)

// IsName reports whether s is a valid name of a node.
func IsName(s string) bool { return namePattern.MatchString(s) }

// IsLoopback reports whether host, an address or a name, can be reached from this host only.
func IsLoopback(host string) bool {
	ip, err := netip.ParseAddr(host)
	return host == "localhost" || (err == nil && ip.IsLoopback())
}

// IsPlaceholder reports whether s looks like a value of an example file that the
// operator has to replace.
func IsPlaceholder(s string) bool { return placeholderPattern.MatchString(s) }

// splitAssignments splits a line into KEY=VALUE assignments as a shell would. It rejects syntax that needs a real shell,
// because the inventory must mean the same to unibusctl and to a shell that sources it.
func splitAssignments(text string) ([]assignment, error) {
	const maxLineSize = 64 << 10 // errors quote the line, and look for keys that are similar to an unknown one
	if len(text) > maxLineSize {
		return nil, fmt.Errorf("the line is longer than the limit of %d KiB", maxLineSize>>10)
	}

	var assignments []assignment
	for {
		text = strings.TrimSpace(text)
		if text == "" || text[0] == '#' {
			return assignments, nil
		}

		// match[1] is the key, and match[2] is the value including its quotes.
		match := assignmentPattern.FindStringSubmatch(text)
		if match == nil {
			return nil, fmt.Errorf("expected KEY=VALUE, found %q", text)
		}
		if strings.ContainsAny(match[2], "\u201c\u201d\u201e\u2018\u2019\u201a") {
			return nil, fmt.Errorf("%s: the value uses typographic quotes, as from a word processor: use plain \" or ' instead", match[1])
		}

		text = text[len(match[0]):]
		if text != "" && text[0] != ' ' && text[0] != '\t' {
			return nil, fmt.Errorf("the value of %s is followed by %q: put the whole value in quotes", match[1], text)
		}

		// Only the backup command may contain shell syntax. Single quotes keep a shell that sources the file from
		// expanding it.
		value := unquote(match[2])
		if match[1] == backupCommandKey && !strings.HasPrefix(match[2], "'") {
			return nil, fmt.Errorf("%s: put single quotes around the command", match[1])
		}
		if strings.ContainsAny(value, "$`\\") && match[1] != backupCommandKey {
			return nil, fmt.Errorf("%s: variables, commands and backslashes are not allowed; write the value itself", match[1])
		}

		assignments = append(assignments, assignment{key: match[1], value: value})
	}
}

// unquote returns the text of a value that assignmentPattern has matched.
func unquote(value string) string {
	if value != "" && (value[0] == '"' || value[0] == '\'') {
		return value[1 : len(value)-1]
	}
	return value
}

// inventoryParser collects the assignments of an inventory file, which may come in any order. A "row" is a numbered
// assignment that describes one node, account or share. Rows are parsed last, by finish.
type inventoryParser struct {
	inv       *Inventory
	defaults  Ports
	nodeRows  map[int]assignment // node rows by their number
	lineOfKey map[string]int     // line on which each key was assigned

	accountRows map[int]assignment // rows of application accounts by their number
	shareRows   map[int]assignment
}

func (p *inventoryParser) errorf(line int, format string, args ...any) error {
	return bus.E(bus.Invalid, "%s:%d: %w", p.inv.Path, line, fmt.Errorf(format, args...))
}

// assign validates one KEY=VALUE assignment and stores its value in the inventory. Numbered keys (NODE_1, ACCOUNT_1,
// SHARE_1) are only collected here, and are parsed later by finish.
func (p *inventoryParser) assign(a assignment) error {
	if firstLine, ok := p.lineOfKey[a.key]; ok {
		return p.errorf(a.line, "%s is already set on line %d", a.key, firstLine)
	}
	p.lineOfKey[a.key] = a.line

	if m := nodeKeyPattern.FindStringSubmatch(a.key); m != nil {
		number, _ := strconv.Atoi(m[1])
		p.nodeRows[number] = a
		return nil
	}
	if m := accountKeyPattern.FindStringSubmatch(a.key); m != nil {
		number, _ := strconv.Atoi(m[1])
		p.accountRows[number] = a
		return nil
	}
	if m := shareKeyPattern.FindStringSubmatch(a.key); m != nil {
		number, _ := strconv.Atoi(m[1])
		p.shareRows[number] = a
		return nil
	}

	if a.value == "" || isPlaceholderValue(a.key, a.value) {
		return p.errorf(a.line, "%s=%q is a placeholder: write the real value", a.key, a.value)
	}

	setters := map[string]func(string) error{
		"UNIBUS_CLUSTER": stringSetter(&p.inv.Cluster, wordPattern, "UNIBUS_CLUSTER must consist of letters, digits, dots and dashes, not %q"),
		"ROUTE_NETWORK":  stringSetter(&p.inv.RouteNetwork, networkPattern, "ROUTE_NETWORK must be public or private, not %q"),
		"CATCH_UP":       stringSetter(&p.inv.CatchUp, switchPattern, "CATCH_UP must be on or off, not %q"),
		"STORAGE_GB": intSetter(&p.inv.StorageGB, minStorageGB, math.MaxInt,
			fmt.Sprintf("STORAGE_GB must be a number of at least %d, not %%q", minStorageGB)),
		"API_AUTHORITIES": p.setAuthorities,
		AccountsDiskKey:   intSetter(&p.inv.AccountsDiskGB, 0, maxAccountNumber, AccountsDiskKey+" must be a number of GB, not %q"),
		AccountsMemoryKey: intSetter(&p.inv.AccountsMemoryMB, 0, maxAccountNumber, AccountsMemoryKey+" must be a number of MB, not %q"),
	}
	setters[PacingKey] = p.setPacing
	setters[MetricsHashesKey] = p.setMetricsHashes
	maps.Copy(setters, p.backupSetters())
	for name, port := range p.defaults.ByName() {
		key := strings.ToUpper(name) + "_PORT"
		setters[key] = intSetter(port, 1, maxPort, key+invalidPortFormat)
	}

	set := setters[a.key]
	if set == nil {
		keys := append(slices.Collect(maps.Keys(setters)), "NODE_1", "ACCOUNT_1", "SHARE_1")
		slices.Sort(keys)
		if suggestion := wording.DidYouMean(a.key, keys); suggestion != "" {
			return p.errorf(a.line, "unknown key %s%s", a.key, suggestion)
		}
		return p.errorf(a.line, "unknown key %s: expected NODE_<number> or one of %s", a.key, strings.Join(keys, ", "))
	}
	if err := set(a.value); err != nil {
		return p.errorf(a.line, "%w", err)
	}
	return nil
}

const (
	maxPort           = 65535
	invalidPortFormat = "=%s is not a port (1 to 65535)"
	maxDNSNameLength  = 253
)

// stringSetter returns a function that stores its argument in *dest if it matches pattern. Otherwise that function
// returns an error made from errFormat and the argument.
func stringSetter(dest *string, pattern *regexp.Regexp, errFormat string) func(string) error {
	return func(value string) error {
		if !pattern.MatchString(value) {
			return fmt.Errorf(errFormat, value)
		}
		*dest = value
		return nil
	}
}

// intSetter returns a function that parses its argument as a number from lowest to highest inclusive, and stores it in
// *dest. Otherwise that function returns an error made from errFormat and the argument.
func intSetter(dest *int, lowest, highest int, errFormat string) func(string) error {
	return func(value string) error {
		n, err := strconv.Atoi(value)
		if err != nil || n < lowest || n > highest {
			return fmt.Errorf(errFormat, value)
		}
		*dest = n
		return nil
	}
}

// setAuthorities parses API_AUTHORITIES, the comma-separated list of load balancer names. It removes port 443, because clients
// sign the name without the default port.
func (p *inventoryParser) setAuthorities(list string) error {
	for name := range strings.SplitSeq(list, ",") {
		host, port, hasPort := strings.Cut(name, ":")

		// The setter only validates the port here. Its value and error text are discarded.
		if hasPort && intSetter(new(int), 1, maxPort, "%s")(port) != nil {
			return fmt.Errorf("API_AUTHORITIES: %q is not HOST or HOST:PORT", name)
		}
		if IsPlaceholder(host) {
			return fmt.Errorf("API_AUTHORITIES: %q is a placeholder: write the real name", host)
		}
		if err := checkAddress(host); err != nil {
			return fmt.Errorf("API_AUTHORITIES: %q %w", host, err)
		}

		p.inv.APIAuthorities = append(p.inv.APIAuthorities, strings.ToLower(strings.TrimSuffix(name, ":443")))
	}
	return nil
}

// finish completes and returns the inventory after all assignments have been read. It checks the required settings,
// parses the node, account and share entries, validates the backup settings, and rejects nodes with conflicting names
// or ports.
func (p *inventoryParser) finish() (*Inventory, error) {
	for _, required := range []struct{ key, value, such string }{
		{"UNIBUS_CLUSTER", p.inv.Cluster, "UNIBUS_CLUSTER=unibus"},
		{"ROUTE_NETWORK", p.inv.RouteNetwork, "ROUTE_NETWORK=private"},
	} {
		if required.value == "" {
			return nil, bus.E(bus.Invalid, "%s: %s is missing; add a line such as %s", p.inv.Path, required.key, required.such)
		}
	}
	if len(p.nodeRows) == 0 {
		return nil, bus.E(bus.Invalid,
			`%s: there is no node; add a line such as NODE_1="n1 ssh=root@HOST public=ADDRESS private=ADDRESS"`, p.inv.Path)
	}

	for _, number := range slices.Sorted(maps.Keys(p.nodeRows)) {
		n, err := p.parseNode(p.nodeRows[number])
		if err != nil {
			return nil, err
		}
		p.inv.Nodes = append(p.inv.Nodes, n)
	}

	if err := p.finishAccounts(); err != nil {
		return nil, err
	}
	if err := p.finishShares(); err != nil {
		return nil, err
	}
	if err := p.finishBackup(); err != nil {
		return nil, err
	}

	p.inv.setSharedNames()
	return p.inv, p.checkCollisions()
}

// setSharedNames sets Node.SharedNames, the DNS names of all nodes, which every node's certificate must include if any
// node's public address is an IP address.
//
// A node advertises the public addresses of all nodes to its clients. When a client reconnects to a DNS name, it
// expects that name in the certificate. When it reconnects to an IP address, it expects the name of the node that it
// first connected to.
func (inv *Inventory) setSharedNames() {
	var names []string
	hasPublicIP := false
	for _, n := range inv.Nodes {
		for _, name := range append([]string{n.Name}, n.Addresses()...) {
			// Anything that doesn't parse as an IP address is a name.
			if _, err := netip.ParseAddr(name); err != nil && !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
		_, err := netip.ParseAddr(n.Public)
		hasPublicIP = hasPublicIP || err == nil
	}

	for i := range inv.Nodes {
		if hasPublicIP {
			inv.Nodes[i].SharedNames = strings.Join(names, " ")
		}
	}
}

// parseNode parses and validates a NODE_<number> assignment, whose value has the form "name key=value ...".
func (p *inventoryParser) parseNode(row assignment) (Node, error) {
	n := Node{Ports: p.defaults, Line: row.line}
	words := strings.Fields(row.value)
	if len(words) == 0 {
		return n, p.errorf(row.line, `%s is empty; expected "NAME ssh=USER@HOST public=ADDRESS private=ADDRESS"`, row.key)
	}

	n.Name = words[0]
	if IsPlaceholder(n.Name) {
		return n, p.errorf(row.line, "node name %q is a placeholder: write the real name", n.Name)
	}
	if !IsName(n.Name) {
		return n, p.errorf(row.line, "node name %q must match %s", n.Name, namePattern)
	}

	seenKeys := map[string]bool{}
	for _, word := range words[1:] {
		key, value, ok := strings.Cut(word, "=")
		if !ok {
			return n, p.errorf(row.line, "%s: expected key=value, found %q", n.Name, word)
		}
		if seenKeys[key] {
			return n, p.errorf(row.line, "%s: %s is given twice", n.Name, key)
		}
		seenKeys[key] = true
		if err := n.setField(key, value); err != nil {
			return n, p.errorf(row.line, "%s: %w", n.Name, err)
		}
	}

	if n.Public == "" {
		return n, p.errorf(row.line, "%s: public=ADDRESS is missing", n.Name)
	}
	if n.Private == "" && p.inv.RouteNetwork == "private" {
		return n, p.errorf(row.line, "%s: private=ADDRESS is missing, and ROUTE_NETWORK is private", n.Name)
	}
	return n, nil
}

// setField validates one key=value pair from the node's inventory row and stores it in n.
func (n *Node) setField(key, value string) error {
	if value == "" || IsPlaceholder(value) {
		return fmt.Errorf("%s=%s is a placeholder: write the real value", key, value)
	}

	// A known key selects either a string field or a port.
	stringField := map[string]*string{"public": &n.Public, "private": &n.Private, "also": &n.AltNames, "ssh": &n.SSH}[key]
	switch port := n.Ports.ByName()[key]; {
	case port != nil:
		return intSetter(port, 1, maxPort, key+invalidPortFormat)(value)
	case stringField == nil:
		return fmt.Errorf("unknown key %q: expected ssh, public, private, also, %s", key,
			strings.Join(slices.Sorted(maps.Keys(n.Ports.ByName())), ", "))
	case key == "also":
		for name := range strings.SplitSeq(value, ",") {
			if err := checkAddress(name); err != nil {
				return fmt.Errorf("also: %q %w", name, err)
			}
		}
	case key == "ssh":
		_, host, hasUser := strings.CutLast(value, "@")
		if !sshPattern.MatchString(value) || (hasUser && IsPlaceholder(host)) {
			return fmt.Errorf("ssh=%s is not [USER@]HOST", value)
		}
	default:
		if err := checkAddress(value); err != nil {
			return fmt.Errorf("%s=%s %w", key, value, err)
		}
	}

	*stringField = value
	return nil
}

// CheckHost returns an error unless s can be the address of a node. The error text is a sentence fragment, to which
// callers prepend s.
func CheckHost(s string) error {
	if IsPlaceholder(s) {
		return errors.New("is a placeholder: write the real name")
	}
	return checkAddress(s)
}

// checkAddress returns an error unless s is an IP address or DNS name that another host could connect to. It rejects
// the IP ranges reserved for documentation, because they are placeholders. Callers prepend s to the error text.
func checkAddress(s string) error {
	ip, err := netip.ParseAddr(s)
	if err != nil {
		// Not an IP address. A name with only digits and dots is rejected as a malformed one.
		if !hostPattern.MatchString(s) || len(s) > maxDNSNameLength || strings.Trim(s, "0123456789.") == "" {
			return fmt.Errorf("is neither an IP address nor a DNS name")
		}
		return nil
	}

	if ip.IsUnspecified() || ip.IsMulticast() || ip.Zone() != "" {
		return fmt.Errorf("is not the address of a single host")
	}
	for _, example := range []string{"192.0.2.0/24", "198.51.100.0/24", "203.0.113.0/24", "2001:db8::/32"} {
		if netip.MustParsePrefix(example).Contains(ip) {
			return fmt.Errorf("is a documentation address (%s): write the real one", example)
		}
	}
	return nil
}

// checkCollisions returns an error if two nodes have the same name, or if two listeners have the same address and port.
// Two nodes with the same private address (or public one, if there is no private one) are on one host, so their
// loopback listeners must differ too.
func (p *inventoryParser) checkCollisions() error {
	lineOfNode := map[string]int{}
	endpointOwners := map[string]string{} // endpoint -> "n1 nats (line 4)"
	for _, n := range p.inv.Nodes {
		if firstLine, ok := lineOfNode[n.Name]; ok {
			return p.errorf(n.Line, "node %s is already listed on line %d", n.Name, firstLine)
		}
		lineOfNode[n.Name] = n.Line

		hostAddress := n.Public
		if n.Private != "" {
			hostAddress = n.Private
		}

		ports := p.inv.PortsInUse(n)
		for _, portName := range slices.Sorted(maps.Keys(ports)) {
			port := ports[portName]

			// Only the leaf node port can be out of range here, because its default is derived from the client port.
			if port > maxPort {
				return p.errorf(n.Line, "%s needs a port for leaf nodes: set LEAF_PORT", n.Name)
			}

			addresses := []string{hostAddress}

			// These ports are also reached through the node's public address, so they must be unique there too.
			isPublicPort := portName == "nats" || portName == "route" || portName == "api" || portName == leafPortName
			if isPublicPort && n.Public != hostAddress {
				addresses = append(addresses, n.Public)
			}

			for _, address := range addresses {
				endpoint := fmt.Sprintf("port %d on %s", port, address)
				if other, ok := endpointOwners[endpoint]; ok {
					return p.errorf(n.Line, "%s %s: %s is taken by %s", n.Name, portName, endpoint, other)
				}
				endpointOwners[endpoint] = fmt.Sprintf("%s %s (line %d)", n.Name, portName, n.Line)
			}
		}
	}
	return nil
}

// IsLogin reports whether s has the form [USER@]HOST.
func IsLogin(s string) bool { return sshPattern.MatchString(s) }

// SplitLogin splits [USER@]HOST into "USER@" and HOST. The first result keeps its @, so that callers can append a
// different host.
func SplitLogin(login string) (userAt, host string) {
	at := strings.LastIndexByte(login, '@') // a domain user's name contains an @ too
	return login[:at+1], login[at+1:]
}

// SSHHost returns the host part of the node's ssh login.
func (n Node) SSHHost() string {
	_, host := SplitLogin(n.SSH)
	return host
}

// Heading names the cluster and its hosts, for the first line of a plan.
func (inv *Inventory) Heading() string {
	var hosts []string
	for _, n := range inv.Nodes {
		hosts = append(hosts, cmp.Or(n.SSHHost(), n.Public))
	}
	return fmt.Sprintf("Cluster %s: %s", inv.Cluster, strings.Join(slices.Compact(hosts), ", "))
}
