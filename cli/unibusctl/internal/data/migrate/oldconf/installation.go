// Package oldconf reads the accounts, users and settings of an existing NATS installation, so that they can be migrated
// to unibus. The input is a nats-server.conf or the JWTs of a NATS operator.
//
// No setting is skipped: each becomes either a field of [Installation] or a [Setting]. Permissions are interpreted
// exactly as nats-server interprets them, even where that is surprising. Passwords, tokens and seeds are never retained
// or quoted in errors.
package oldconf

import (
	"time"

	"unibus.internal/bus"
)

// GlobalAccount is nats-server's name for the account of users who aren't assigned to any other account.
const GlobalAccount = "$G"

// Installation is a plain NATS server or cluster.
type Installation struct {
	Accounts []*Account // sorted by name
	Server   Server
	Settings []Setting // the settings that have no field of their own

	// ConfPath is the path of the main configuration file, if the configuration defines the users. It is empty in
	// operator mode.
	ConfPath string
	// RevokedKeys has the public keys of the users who are known to have a revoked JWT. They may have a newer one too.
	RevokedKeys map[string]bool

	accountsByID map[string]*Account
}

// Server has the limits of the servers. Zero means that the configuration does not set one.
type Server struct {
	IsCluster    bool
	HasJetStream bool
	Disk         int64 // for JetStream, on each server
	Memory       int64

	HasTLS          bool // for clients
	AllowsPlain     bool // clients may do without it
	VerifiesClients bool // clients need a certificate
	HasOpenMonitor  bool // other machines can reach the monitor port

	MaxPayload       int64
	MaxPending       int64
	MaxControlLine   int64
	MaxConnections   int64
	MaxSubscriptions int64
	WriteDeadline    time.Duration
	PingInterval     time.Duration
	PingMax          int64
}

// Account is an account of the installation.
type Account struct {
	Name         string
	ID           string // what the servers and other accounts call it: its name, or in operator mode its public key
	At           string // where it is defined: FILE:LINE, or the file of a JWT; likewise in the other types
	IsSystem     bool
	HasJetStream bool
	Limits       bus.AppAccountLimits // zero: no limit
	Users        []User
	Exports      []Export
	Imports      []Import
	Mappings     []Mapping

	// HasRevokedAll is set if the account has revoked all user JWTs issued before some time. Such a revocation doesn't
	// say which users it affected.
	HasRevokedAll bool
}

// Login is the way in which a user logs in to the old cluster.
type Login string

// The logins.
const (
	LoginNKey        Login = "nkey"
	LoginCreds       Login = "creds file"
	LoginBearer      Login = "bearer JWT"
	LoginPassword    Login = "password"
	LoginToken       Login = "token"
	LoginCertificate Login = "certificate"
	LoginNone        Login = "no login"
)

// User is a user of an account.
type User struct {
	Name        string // empty for an nkey in a configuration, for a token, and without a login
	NKey        string // the public key, if they have one
	At          string
	Login       Login
	Permissions Permissions
	ExpiresAt   *time.Time

	// ConnectionTypes are the only ways in which they may connect, such as WEBSOCKET. Without any, all are allowed.
	ConnectionTypes []string
	// Restrictions describes any other limits on the user's login, in words.
	Restrictions []string
	// RejectReason says why the old servers currently reject the user. It is empty if they accept the user.
	RejectReason string
}

// Permissions are those of nats-server. A pattern for subscribing may have a queue group after a space.
type Permissions struct {
	Publish   bus.SubjectPatterns
	Subscribe bus.SubjectPatterns
	Responses *Responses // if set, an empty Publish.Allow allows nothing
}

func (p Permissions) isZero() bool {
	return p.Publish.IsZero() && p.Subscribe.IsZero() && p.Responses == nil
}

// Responses is allow_responses. Zero means the server's default, and a negative value no limit.
type Responses struct {
	Max     int64
	Expires time.Duration
}

// Export offers subjects or a service to other accounts.
type Export struct {
	At        string
	Subject   string
	IsService bool

	HasManyResponses bool // a service's response is a stream, or has chunks
	IsPrivate        bool
	Importers        []string // IDs of the accounts that may import it, if it is private
	AccountPosition  int      // if not 0, the subject token at this position (from 1) of an import must be the importer's ID
}

// Import takes subjects or a service from another account.
type Import struct {
	At        string
	From      string // the exporter's ID
	Subject   string // in the exporter's account
	As        string // the subject in the importer's account; it may refer to wildcards, as in $1
	IsService bool
}

// Mapping renames the subjects on which an account's clients publish.
type Mapping struct {
	At           string
	Source       string
	Destinations []string
	IsWeighted   bool
}

// Setting is a setting for which [Installation] has no field. Its value is not kept.
type Setting struct {
	Name    string // with the blocks around it, as in jetstream.domain; aliases get one spelling
	At      string
	Account string // the ID of the account that it is about, if any
	Unknown bool   // this package does not know it; Name is as written
}

// Account returns the account with this ID, or nil.
func (i *Installation) Account(id string) *Account { return i.accountsByID[id] }

func (i *Installation) appendAccount(a *Account) {
	i.Accounts = append(i.Accounts, a)
	i.accountsByID[a.ID] = a
}
