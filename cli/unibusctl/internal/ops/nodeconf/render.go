package nodeconf

import (
	"bytes"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"text/template"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/wording"
)

// templates holds the templates of a node's configuration files. They are embedded because unibusctl also checks the files
// that it renders, and templates and checks must have the same version. deploy/nats shows their output for an example
// inventory; TestDeployNATS keeps it up to date.
//
//go:embed templates
var templates embed.FS

// LocalConf is the path of the nats-server configuration file for an operator's own settings on a node. unibusctl creates it
// once and never changes it.
const LocalConf = "nats/conf.d/local.conf"

// CommonFile is an optional file beside the inventory, with settings of nats-server
// for all nodes. Only the operator writes it.
const CommonFile = "nats.conf"

// Node identifies a node and the inputs from which its configuration files are generated.
type Node struct {
	Inventory *inventory.Inventory
	Name      string
	Secrets   string // the directory that Init has filled
	PKI       pki.Dir
	Etc       string // the directory of the files on the node
	State     string // the directory for data on the node

	// ListenHost is the address on which the client-facing ports listen. If it is empty, it is derived from the node's
	// public address.
	ListenHost string
	// Common is rendered in place of CommonFile, unless it is nil.
	Common *string
	// ShowsLists copies the account lists into the server's metadata: see [MustShowLists].
	ShowsLists bool
	// HasOwnRoute gives the server a route to itself: see [NeedsOwnRoute].
	HasOwnRoute bool
}

// Files generates everything that belongs in the node's configuration directory: rendered templates, certificates,
// metrics and backup settings, and key seeds. It writes nothing, so an error can't leave an incomplete configuration.
// The output is deterministic.
func (node Node) Files() ([]remote.File, error) {
	inv := node.Inventory
	n, err := inv.Node(node.Name)
	if err != nil {
		return nil, err
	}
	if len(inv.Nodes) < stream.Replicas {
		return nil, bus.E(bus.Invalid, "%s lists %d nodes; every stream has %d replicas, so a cluster needs at least %d",
			inv.Path, len(inv.Nodes), stream.Replicas, stream.Replicas).
			WithHint("add the missing NODE_ rows to %s", inv.Path)
	}

	// Until the upgrade is finished, the previous release must be able to read the inventory.
	if node.ShowsLists && len(inv.SingleReplicaAccounts()) > 0 {
		return nil, bus.E(bus.Conflict, "an account can't have %s=on until the upgrade is finished", inventory.SingleReplicasKey).
			WithHint("unibusctl cluster rollout finish")
	}

	if node.Etc, err = ConfigPath(node.Etc); err != nil {
		return nil, err
	}
	if node.State, err = ConfigPath(node.State); err != nil {
		return nil, err
	}

	clusterSecrets, err := readSecrets(node.Secrets)
	if err != nil {
		return nil, err
	}
	config, err := node.templateData(n, clusterSecrets)
	if err != nil {
		return nil, err
	}

	files := renderTemplates(config)
	tlsFiles, err := node.PKI.NodeFiles(inv.Path, n.Name)
	if err != nil {
		return nil, err
	}
	files = append(files, tlsFiles...)
	files = append(files, metricsFiles(inv, n)...)
	backupConfig, err := backupFiles(inv, node.Secrets)
	if err != nil {
		return nil, err
	}
	files = append(files, backupConfig...)

	return append(files, seedFiles(clusterSecrets)...), nil
}

// templateData returns the data for the templates of n, which is the node's entry in the inventory. It applies the
// node's options and the nats-server settings that all nodes share.
func (node Node) templateData(n inventory.Node, clusterSecrets *secrets) (nodeConfig, error) {
	inv := node.Inventory
	config := newNodeConfig(inv, n, clusterSecrets, node.Etc, node.State)
	config.ShowsLists = node.ShowsLists
	if node.HasOwnRoute {
		config.OwnRoute = ownRouteAddress(config.RouteListen)
	}
	if node.ListenHost != "" {
		config.Listen = hostPort(node.ListenHost, n.Ports.NATS)
		config.LeafListen = hostPort(node.ListenHost, n.Ports.LeafPort())
		config.APIListen = hostPort(node.ListenHost, n.Ports.API)
	}

	common, err := userfile.ReadText(filepath.Join(filepath.Dir(inv.Path), CommonFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nodeConfig{}, bus.E(bus.Invalid, "cannot read the nats-server settings shared by all nodes: %w", err)
	}
	config.Common = strings.TrimSpace(string(common))
	if node.Common != nil {
		config.Common = *node.Common
	}
	return config, nil
}

// seedFiles returns the files of the nkey seeds that belong on every node.
func seedFiles(clusterSecrets *secrets) (files []remote.File) {
	for _, k := range Keys() {
		if k.OnNode {
			files = append(files, remote.File{Name: "creds/" + k.File(), Mode: 0o600, Data: clusterSecrets.seeds[k.Name]})
		}
		if k.HasAlternateFile() { // a second seed file, so that two keys are accepted during a rotation
			files = append(files, remote.File{Name: "creds/" + k.NextFile(), Mode: 0o600, Data: clusterSecrets.alternateSeeds[k.Name]})
		}
	}
	return files
}

// ConfigPath makes a path absolute, because a server may start in any directory. It rejects characters that
// nats-server, systemd and a shell quote differently.
func ConfigPath(p string) (string, error) {
	abs, err := filepath.Abs(p)
	if err != nil {
		return "", fmt.Errorf("cannot resolve the path %s: %w", p, err)
	}
	for _, char := range abs {
		if char <= ' ' || char == 0x7f || strings.ContainsRune("\"'`\\$;#&|<>(){}*?!", char) {
			return "", bus.E(bus.Invalid, "the path %s contains %q, which cannot be quoted safely in configuration files", wording.Quote(abs), char).
				WithHint("choose a directory without spaces or special shell characters in its path")
		}
	}
	return abs, nil
}

// nodeConfig is the input of the templates.
type nodeConfig struct {
	Node, Cluster string
	Nodes         []string // the names of all nodes, including this one
	Etc, State    string

	Listen, RouteListen, APIListen string   // host:port
	Advertise                      string   // host:port of the NATS server for clients
	Routes                         []string // host:port of the other nodes
	OwnRoute                       string   // host:port of this node; empty unless it has a route to itself
	NATSURLs, APIURLs              string   // separated by commas, this node first
	Authorities                    string   // names for which clients may sign requests to this node's API, separated by commas
	Ports                          inventory.Ports

	Key           map[string]string   // public keys by name
	Both          map[string][]string // public keys of each user: two while a key is replaced, else one
	BusServices   string              // keys of the services in account BUS, separated by commas
	BackupKeys    string              // the backup logins that may take snapshots, separated by commas
	RestoreKeys   string              // the backup logins that may also restore
	Static        []string            // names of the users in the server's configuration
	Mappings      []Mapping           // subject mappings of account BUS
	RoutePassword string
	RouteDemands  bool // the servers require the route password as well as a certificate

	Buckets, Streams []string
	Users            string // bucket of the users, rooms and members
	Audit            string // name of the stream
	Caps             storageLimits

	Accounts     []inventory.Account // application accounts
	AccountsList string              // Accounts, formatted as an account list
	ShowsLists   bool
	Shares       []bus.AppShare
	Server       serverLimits

	LeafListen, LeafAdvertise string // host:port
	LeafAddresses             string // of all nodes, separated by spaces

	ConnectionPacing string
	CatchUp          string

	Common string // the content of CommonFile
	Digest string // SHA-256 of nats-server's rendered files, except local.conf
}

// storageLimits are storage limits in GiB. nats-server counts a stream with three replicas
// three times against the limit of its account, but once against the limit of
// each node.
type storageLimits struct {
	Store             int // limit of a node
	Ctrl, Bus         int // limits of the accounts
	CtrlNode, BusNode int // each account's share on one node
}

// splitStorage divides a node's storage, in GiB, between the NATS accounts CTRL (access records) and BUS (rooms).
// Together they get less than 70%, so that full rooms never prevent a revocation from being stored.
func splitStorage(store int) storageLimits {
	ctrl := store / 8            // at least 2 GiB, of which its streams reserve 1.875
	bus := (7*store-1)/10 - ctrl // the largest whole number below 70%, less CTRL's part
	return storageLimits{Store: store, Ctrl: stream.Replicas * ctrl, Bus: stream.Replicas * bus, CtrlNode: ctrl, BusNode: bus}
}

// serverLimits are the limits of a node's nats-server for all accounts together.
type serverLimits struct {
	DiskGB, MemoryMB int
	Connections      int
}

// minServerConnections is the max_connections of a server whose application accounts need no more.
const minServerConnections = 10_000

// builtinAccountsMemoryMB is the memory for streams that unibus's own accounts, CTRL and BUS, may use together.
const builtinAccountsMemoryMB = 128

// newServerLimits computes a nats-server's total limits, including the share of the application accounts. Those
// accounts may fill at most 70% of the disk space reserved for them, because the servers exchange an account's usage
// with a delay, and so can let it exceed its limit.
func newServerLimits(inv *inventory.Inventory) serverLimits {
	appConnections := 0
	for _, a := range inv.Accounts {
		appConnections += a.Limits.Connections
	}
	return serverLimits{
		Connections: max(minServerConnections, 2*appConnections), // the other half is for rooms, services and logins in progress
		DiskGB:      inv.StorageGB + (10*inv.AccountsDiskGB+6)/7, // divided by 70%, and rounded up
		MemoryMB:    builtinAccountsMemoryMB + inv.AccountsMemoryMB,
	}
}

// formatAccounts formats the accounts and their limits as an account list.
func formatAccounts(accounts []inventory.Account) string {
	all := sys.AppAccounts{}
	for _, a := range accounts {
		all[a.Name] = a.Limits
	}
	return all.String()
}

// newNodeConfig builds the data that the templates need to render node n's configuration files. etc and state are the
// node's configuration and data directories.
func newNodeConfig(inv *inventory.Inventory, n inventory.Node, s *secrets, etc, state string) nodeConfig {
	c := nodeConfig{
		Node: n.Name, Cluster: inv.Cluster, Etc: etc, State: state,
		// Addresses.
		Listen:      hostPort(listenHost(n.Public), n.Ports.NATS),
		RouteListen: hostPort(routeListenHost(inv, n), n.Ports.Route),
		APIListen:   hostPort(listenHost(n.Public), n.Ports.API),
		Advertise:   n.NATSAddress(), Ports: n.Ports,
		// Credentials.

		Key:           s.publicKeys,         // each nkey's current public key, by name
		Both:          s.acceptedPublicKeys, // each nkey's accepted public keys: two during a rotation, otherwise one
		RoutePassword: s.routePassword,
		RouteDemands:  !s.routePasswordOptional, // whether the servers require the route password
		// The public keys of the services that connect to account BUS.
		BusServices: strings.Join(slices.Concat(
			s.acceptedPublicKeys["authcallout-bus"], s.acceptedPublicKeys["membership-bus"], s.acceptedPublicKeys[GatewayKey]), ","),

		// The logins for backing up application accounts are derived from other keys. The membership service's may only
		// take snapshots. The operator's may also restore them.
		BackupKeys:  strings.Join(s.backupLogins["membership-ctrl"], ","),
		RestoreKeys: strings.Join(s.backupLogins["ops"], ","),

		// Subject mappings, streams and limits.
		Mappings: Mappings(n.Name),
		Users:    stream.Users, Audit: stream.Audit, // the names of the user bucket and the audit stream
		Caps:   splitStorage(inv.StorageGB), // the storage limits
		Server: newServerLimits(inv), ConnectionPacing: inv.ConnectionPacing, CatchUp: inv.CatchUp,

		// Application accounts and their leaf nodes.
		Accounts: inv.Accounts, AccountsList: formatAccounts(inv.Accounts), Shares: inv.Shares,
		LeafListen: hostPort(listenHost(n.Public), n.Ports.LeafPort()), LeafAdvertise: n.LeafAddress(), LeafAddresses: listLeafAddresses(inv),
	}

	// The URL lists start with this node. The routes lead to the other nodes only.
	natsURLs := []string{n.NATSURL()}
	apiURLs := []string{n.APIURL()}
	for _, other := range inv.Nodes {
		c.Nodes = append(c.Nodes, other.Name)
		if other.Name == n.Name {
			continue
		}
		c.Routes = append(c.Routes, inv.RouteAddress(other))
		natsURLs = append(natsURLs, other.NATSURL())
		apiURLs = append(apiURLs, other.APIURL())
	}
	c.Authorities = strings.Join(inv.Authorities(n), ",") // the names for which clients may sign requests to this node's API
	c.NATSURLs = strings.Join(natsURLs, ",")
	c.APIURLs = strings.Join(apiURLs, ",")

	// Static lists the nkeys that nats-server admits by itself, without the auth callout. That is all of them except
	// "issuer" and "xkey", which aren't users: the callout signs and encrypts with them.
	for _, k := range Keys() {
		if k.Name != "issuer" && k.Name != "xkey" {
			c.Static = append(c.Static, k.Name)
		}
	}

	// List unibus's own streams, and the key-value buckets among them.
	for _, definition := range stream.Definitions() {
		c.Streams = append(c.Streams, definition.Name)
		if bucket, ok := strings.CutPrefix(definition.Name, "KV_"); ok {
			c.Buckets = append(c.Buckets, bucket)
		}
	}
	return c
}

func hostPort(host string, port int) string { return net.JoinHostPort(host, strconv.Itoa(port)) }

// listenHost returns the address on which a node with the given public address listens. A node on loopback listens on
// loopback. Other nodes listen on all addresses, because the public address may belong to a router in front of the
// node, and the node's own services connect over loopback.
func listenHost(address string) string {
	ip, err := netip.ParseAddr(address)
	switch {
	case address == "localhost":
		return "127.0.0.1"
	case err == nil && ip.IsLoopback():
		return address
	case err == nil && ip.Is6():
		return "::"
	}
	return "0.0.0.0"
}

// routeListenHost returns the address on which a node listens for routes. It is the node's private address if the cluster uses
// a private network, so that the route port is not public.
func routeListenHost(inv *inventory.Inventory, n inventory.Node) string {
	if _, err := netip.ParseAddr(n.Private); err == nil && inv.RouteNetwork == "private" {
		return n.Private
	}
	return listenHost(inv.RouteHost(n))
}

// MainConf is the file that nats-server loads, and which includes all others.
const MainConf = "nats/nats-server.conf"

const NodeConf = "nats/node.conf"

// renderTemplates renders all of a node's configuration files. It also embeds a digest of the nats-server files, except
// the operator's LocalConf, in node.conf. The output is deterministic.
func renderTemplates(c nodeConfig) []remote.File {
	names := TemplateNames()
	files := make([]remote.File, len(names))
	bodies := map[string]string{}
	for i, name := range names {
		body := renderTemplate(name, c)
		files[i] = withGeneratedHeader(name, body)
		bodies[name] = string(body)
	}
	// The digest can't cover itself, so it covers node.conf with an empty digest. Render that file again to include it.
	c.Digest = digestOf(bodies)
	files[slices.Index(names, NodeConf)] = withGeneratedHeader(NodeConf, renderTemplate(NodeConf, c))
	return files
}

// digestOf returns the digest of the nats-server files, except LocalConf, given their bodies by name.
func digestOf(bodies map[string]string) string {
	digest := sha256.New()
	for _, name := range TemplateNames() {
		if strings.HasPrefix(name, "nats/") && name != LocalConf {
			fmt.Fprintf(digest, "%s %d\n%s", name, len(bodies[name]), bodies[name])
		}
	}
	return hex.EncodeToString(digest.Sum(nil))
}

// TemplateNames returns the names of the rendered files, sorted.
func TemplateNames() (names []string) {
	_ = fs.WalkDir(templates, "templates", func(p string, d fs.DirEntry, err error) error { // walking embedded files can't fail
		if err == nil && !d.IsDir() {
			names = append(names, strings.TrimPrefix(p, "templates/"))
		}
		return err
	})
	return names
}

func renderTemplate(name string, c nodeConfig) []byte {
	funcs := template.FuncMap{"limitSettings": limitSettings, "encodeList": sys.EncodeList}
	t := template.Must(template.New(path.Base(name)).Funcs(funcs).Option("missingkey=error").ParseFS(templates, "templates/"+name))
	var b bytes.Buffer
	if err := t.Execute(&b, c); err != nil {
		panic(err) // a mistake in a built-in template
	}
	return b.Bytes()
}

const (
	headerLine           = "# GENERATED by `unibusctl config render`: the next render overwrites changes made here.\n"
	headerChecksumPrefix = "# sha256 of the lines below: "
	SecretsConf          = "nats/conf.d/secrets.conf"
)

// withGeneratedHeader returns the file with the given name and body, prefixed by a header with the body's checksum. LocalConf
// gets no header, because the operator may edit it.
func withGeneratedHeader(name string, body []byte) remote.File {
	f := remote.File{Name: name, Mode: 0o644, Data: body}
	switch name {
	case LocalConf:
		f.CreateOnly = true
		return f
	case SecretsConf:
		f.Mode = 0o600
	}
	f.Data = fmt.Appendf(nil, "%s%s%s\n%s", headerLine, headerChecksumPrefix, bodyChecksum(body), body)
	return f
}

func bodyChecksum(body []byte) string {
	sum := sha256.Sum256(body)
	return hex.EncodeToString(sum[:])
}

// Edited checks the header and checksum of a configuration file's contents. edited reports whether a generated file has
// been modified since. rendered reports whether unibusctl generated the file at all.
func Edited(data []byte) (edited, rendered bool) {
	rest, ok := bytes.CutPrefix(data, []byte(headerLine))
	if !ok {
		return false, false
	}
	line, body, hasBody := bytes.Cut(rest, []byte("\n"))
	sum, hasSum := bytes.CutPrefix(line, []byte(headerChecksumPrefix))
	return !hasBody || !hasSum || string(sum) != bodyChecksum(body), true
}
