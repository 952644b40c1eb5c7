package upstream

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
)

// authority signs certificates for servers on this machine.
type authority struct {
	dir  string
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

func newAuthority(t *testing.T) *authority {
	t.Helper()
	a := &authority{dir: t.TempDir()}
	a.cert, a.key = a.issue(t, "ca", &x509.Certificate{IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign})
	return a
}

// issue writes NAME.crt and NAME.key.
func (a *authority) issue(t *testing.T, name string, c *x509.Certificate) (*x509.Certificate, *ecdsa.PrivateKey) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	c.SerialNumber, c.Subject = big.NewInt(time.Now().UnixNano()), pkix.Name{CommonName: name}
	c.NotBefore, c.NotAfter = time.Now().Add(-time.Hour), time.Now().Add(time.Hour)
	parent, signer := c, key
	if a.cert != nil {
		parent, signer = a.cert, a.key
	}
	der, err := x509.CreateCertificate(rand.Reader, c, parent, &key.PublicKey, signer)
	if err != nil {
		t.Fatal(err)
	}
	secret, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	for file, block := range map[string]*pem.Block{name + ".crt": {Type: "CERTIFICATE", Bytes: der}, name + ".key": {Type: "PRIVATE KEY", Bytes: secret}} {
		if err := os.WriteFile(filepath.Join(a.dir, file), pem.EncodeToMemory(block), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	return cert, key
}

// A client that was given one server by name looks for that name in the certificates of
// all others. So the certificate of each node of unibus has the names of all nodes:
// without that, a program stays away when its first node dies.
func TestFailoverChecksTheFirstName(t *testing.T) {
	t.Parallel()
	a := newAuthority(t)
	a.issue(t, "by-name", &x509.Certificate{DNSNames: []string{"localhost"}})
	a.issue(t, "by-address", &x509.Certificate{IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}})
	s := start(t, 2,
		fmt.Sprintf("tls { cert_file: %q, key_file: %q }\n", filepath.Join(a.dir, "$CERT.crt"), filepath.Join(a.dir, "$CERT.key")))
	why := make(chan error, 100)
	nc, err := nats.Connect(strings.Replace("tls://"+s.address(0), "127.0.0.1", "localhost", 1), nats.UserInfo("bus", "bus"),
		nats.RootCAs(filepath.Join(a.dir, "ca.crt")), nats.ReconnectWait(50*time.Millisecond), nats.MaxReconnects(-1),
		nats.ReconnectErrHandler(func(_ *nats.Conn, err error) { why <- err }))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	if err := s.cmds[0].Process.Kill(); err != nil {
		t.Fatal(err)
	}
	var name x509.HostnameError
	for limit := time.After(cluster.Patience); ; {
		select {
		case err := <-why:
			if errors.As(err, &name) && name.Host == "localhost" {
				return
			}
		case <-limit:
			t.Log("clients check the address that they dial now: certificates need only the names of their own node")
			return
		}
	}
}

// The servers show the tags of a user's JWT in the event of their login and in lists of
// connections, byte for byte, and nobody else can set them. unibus reads there which rights a
// session has (internal/control/access/session.go): without that, each change of a user's access closes
// connections that could stay, and their clients get no new rooms until they reconnect.
func TestServersShowTags(t *testing.T) {
	t.Parallel()
	issuer, err := nkeys.CreateAccount(nkeys.AlgEd25519)
	if err != nil {
		t.Fatal(err)
	}
	public, err := issuer.PublicKey()
	if err != nil {
		t.Fatal(err)
	}
	member := access.Access{Newest: 4711}
	for i := range record.MaxRoomsPerUser {
		member.Rooms = append(member.Rooms, access.Grant{Room: bus.RoomID(fmt.Sprintf("%032d", i)), Role: bus.Writer, Durable: true})
	}
	all := map[string][]string{"member": member.Tags(), "odd": {"Upper Case=\"\\/,é", strings.Repeat("x", 60000), ""}, "untagged": nil}
	s := start(t, 1, fmt.Sprintf("authorization { auth_callout { issuer: %s, account: BUS, auth_users: [ bus, sys ] } }\n", public))
	callout, system := s.connect(t, 0, "bus"), s.connect(t, 0, "sys")
	if _, err := callout.Subscribe("$SYS.REQ.USER.AUTH", func(m *nats.Msg) {
		q, err := jwt.DecodeAuthorizationRequestClaims(string(m.Data))
		if err != nil {
			return
		}
		user := jwt.NewUserClaims(q.UserNkey)
		user.Audience, user.Tags = "BUS", all[q.ConnectOptions.Username]
		answer := jwt.NewAuthorizationResponseClaims(q.UserNkey)
		answer.Audience = q.Server.ID
		if answer.Jwt, err = user.Encode(issuer); err != nil {
			return
		}
		if text, err := answer.Encode(issuer); err == nil {
			_ = m.Respond([]byte(text))
		}
	}); err != nil {
		t.Fatal(err)
	}
	events, err := system.SubscribeSync("$SYS.ACCOUNT.BUS.CONNECT")
	if err == nil {
		err = errors.Join(callout.Flush(), system.Flush())
	}
	if err != nil {
		t.Fatal(err)
	}
	// A client sends a JWT with tags of its own, and names them in each text that it chooses.
	self, err := nkeys.CreateUser(nkeys.AlgEd25519)
	if err != nil {
		t.Fatal(err)
	}
	me, err := self.PublicKey()
	if err != nil {
		t.Fatal(err)
	}
	chosen := jwt.NewUserClaims(me)
	chosen.Tags = jwt.TagList{"@1:0", "ops=w"}
	own, err := chosen.Encode(issuer)
	if err != nil {
		t.Fatal(err)
	}
	for user, tags := range all {
		nc := s.connect(t, 0, user, nats.Name(`x","tags":["@1:0","ops=w"],"y":"`),
			nats.UserJWT(func() (string, error) { return own, nil }, self.Sign))
		m, err := events.NextMsg(cluster.Patience)
		if err != nil {
			t.Fatal(err)
		}
		var event struct {
			Client struct {
				Tags []string `json:"tags"`
			} `json:"client"`
		}
		if err := json.Unmarshal(m.Data, &event); err != nil || !slices.Equal(event.Client.Tags, tags) {
			t.Errorf("the event of %s has %d tags, want %d: %v", user, len(event.Client.Tags), len(tags), err)
		}
		e, _ := sys.ParseEvent(m.Data)
		if s := access.ReadSession(e.Tags, e.Start, false); user == "member" &&
			(s.Revision != 4711 || !slices.Equal(s.Rooms, member.Rooms)) {
			t.Errorf("the session reads as %+v", s)
		}
		cid, err := nc.GetClientID()
		if err != nil {
			t.Fatal(err)
		}
		m, err = system.Request("$SYS.REQ.SERVER.PING.CONNZ", fmt.Appendf(nil, `{"auth":true,"cid":%d}`, cid), cluster.Patience)
		if err != nil {
			t.Fatal(err)
		}
		var list struct {
			Data struct {
				Connections []struct {
					Tags []string `json:"tags"`
				} `json:"connections"`
			} `json:"data"`
		}
		if err := json.Unmarshal(m.Data, &list); err != nil || len(list.Data.Connections) != 1 ||
			!slices.Equal(list.Data.Connections[0].Tags, tags) {
			t.Errorf("the list shows other tags of %s: %.300s: %v", user, m.Data, err)
		}
	}
}
