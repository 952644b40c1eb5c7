package callout

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nkeys"
	"golang.org/x/crypto/nacl/box"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/sys"
)

// DeniedMessage is the text that every rejected client gets.
const DeniedMessage = "not authorized"

const maxTTL = 30 * 24 * time.Hour

// maxCachedPermissions is the number of users whose encoded permissions a minter keeps.
const maxCachedPermissions = 100_000

// Keys is one generation of the keys in the servers' auth_callout block.
type Keys struct {
	Issuer IssuerKey
	Curve  CurveKey
}

// IssuerKey signs the JWTs of users. It is the most powerful key of the bus: with its seed anybody can open a session
// in any account that auth_callout allows.
type IssuerKey struct {
	Public  string
	private ed25519.PrivateKey // expanded once; nkeys would expand it for each signature
}

// CurveKey decrypts requests.
type CurveKey struct {
	Public  string
	private [32]byte
}

// ParseKeys parses the issuer's account seed (SA...) and the curve seed (SX...).
func ParseKeys(issuerSeed, curveSeed []byte) (Keys, error) {
	issuerSeed = bytes.TrimSpace(issuerSeed)
	curveSeed = bytes.TrimSpace(curveSeed)

	prefix, alg, raw, err := nkeys.DecodeSeed(issuerSeed)
	if err != nil || prefix != nkeys.PrefixByteAccount || alg != nkeys.AlgEd25519 {
		return Keys{}, bus.E(bus.Invalid, "the issuer seed is not an account seed (SA...)")
	}
	private := ed25519.NewKeyFromSeed(raw)
	public, err := nkeys.Encode(nkeys.PrefixByteAccount, nkeys.AlgEd25519, private.Public().(ed25519.PublicKey))
	if err != nil {
		return Keys{}, bus.E(bus.Internal, "issuer: %w", err)
	}

	curve, err := nkeys.FromCurveSeed(curveSeed)
	if err != nil {
		return Keys{}, bus.E(bus.Invalid, "the xkey seed is not a curve seed (SX...)")
	}
	curvePublic, err := curve.PublicKey()
	if err != nil {
		return Keys{}, bus.E(bus.Internal, "xkey: %w", err)
	}

	keys := Keys{Issuer: IssuerKey{string(public), private}, Curve: CurveKey{Public: curvePublic}}
	_, alg, curveRaw, err := nkeys.DecodeSeed(curveSeed)
	if err != nil || alg != nkeys.AlgX25519 {
		return Keys{}, bus.E(bus.Invalid, "the xkey seed is not a curve seed (SX...)")
	}
	copy(keys.Curve.private[:], curveRaw)
	return keys, nil
}

// minter builds and signs authorization responses. No other code uses the issuer's private key.
type minter struct {
	ttl  time.Duration
	now  func() time.Time
	rand io.Reader // for nonces and ids; a test of golden bytes replaces it

	limitMachineSessions bool // see Config.MachineSessions

	bufferPool sync.Pool // pool of *responseBuffers

	mu              sync.Mutex
	permissionCache map[bus.UserKey]cachedPermissions
}

// responseBuffers holds the scratch buffers for building one authorization response. They are reused, because each
// connection would otherwise leave 20 KB of garbage.
type responseBuffers struct{ claims, user, response []byte }

// cachedPermissions is the JSON encoding of a user's permissions, limits and tags. It is valid as long as the View
// returns the same *access.Access for that user.
type cachedPermissions struct {
	access      *access.Access
	permissions []byte
}

// newMinter returns a builder of authorization responses whose sessions last at most ttl. It returns an error if there
// are no keys, or ttl is out of range.
func newMinter(keys []Keys, ttl time.Duration, now func() time.Time) (*minter, error) {
	if len(keys) == 0 {
		return nil, bus.E(bus.Invalid, "no issuer key")
	}
	if ttl < time.Minute || ttl > maxTTL {
		return nil, bus.E(bus.Invalid, "the session TTL must be between 1m and 720h, not %s", ttl)
	}

	return &minter{ttl: ttl, now: now, rand: rand.Reader, bufferPool: sync.Pool{New: func() any {
		return new(responseBuffers)
	}}, permissionCache: map[bus.UserKey]cachedPermissions{}}, nil
}

// buildPermissions converts a user's access into NATS publish and subscribe permissions. An empty allow list would
// allow everything, so a user who may not publish gets an explicit deny.
func buildPermissions(userAccess *access.Access) jwt.Permissions {
	var perms jwt.Permissions
	publish, subscribe := userAccess.Permissions()
	for _, rule := range publish {
		perms.Pub.Allow = append(perms.Pub.Allow, rule.Subject)
	}
	for _, rule := range subscribe {
		perms.Sub.Allow = append(perms.Sub.Allow, formatRule(rule))
	}
	for _, rule := range userAccess.DeniedQueues() {
		perms.Sub.Deny = append(perms.Sub.Deny, formatRule(rule))
	}

	if len(perms.Pub.Allow) == 0 {
		perms.Pub.Deny = []string{">"}
	}
	return perms
}

// formatRule returns a rule as nats-server reads it.
func formatRule(r bus.SubjectRule) string {
	if r.Queue == "" {
		return r.Subject
	}
	return r.Subject + " " + r.Queue
}

// The subscription limit of a connection is baseSubscriptions plus subscriptionsPerRoom for each of the user's rooms.
const (
	subscriptionsPerRoom = 7
	baseSubscriptions    = 512
)

// connLimits returns the subscription and payload limits of one connection: no more than the user needs for their
// rooms. Lower limits in nats-server.conf still apply.
func connLimits(a *access.Access) (subscriptions, payload int) {
	payload = jwt.NoLimit
	if !slices.ContainsFunc(a.Rooms, func(g access.Grant) bool { return g.Role.MayPublish() }) {
		payload = protocol.MaxReaderPayload
	}
	return baseSubscriptions + subscriptionsPerRoom*len(a.Rooms), payload
}

// validatePermissions is an independent safety check on the result of buildPermissions. It returns an error if the
// permissions would allow everything, refer to another user, or let a client reply on a subject chosen by somebody
// else.
func validatePermissions(perms jwt.Permissions, user bus.UserKey) error {
	if perms.Resp != nil {
		return errors.New("response permissions are never given")
	}
	for _, direction := range []jwt.Permission{perms.Pub, perms.Sub} {
		if direction.Empty() {
			return errors.New("a direction without rules would allow everything")
		}
	}

	// The user may publish only to the gateway, in a room under their own key, and on a room's reply subject.
	ownPatternIn := protocol.RoomPublishBy(user) // returns the pattern of the user's own subjects in a room
	gatewaySubjects := protocol.GatewayPublish(user)
	for _, subject := range perms.Pub.Allow {
		if slices.Contains(gatewaySubjects, subject) {
			continue
		}
		room, isRoomSubject := roomFromSubject(subject)
		isAllowed := isRoomSubject && (isPartOf(ownPatternIn(room), subject) || subject == protocol.RoomReply(room))
		if !isAllowed {
			return fmt.Errorf("%s must not publish on %q", user, subject)
		}
	}

	// The user may subscribe only to rooms, their own inbox and notices, and service discovery. Any queue group must be
	// their own.
	ownQueues := protocol.OwnQueues(user)
	for _, rule := range perms.Sub.Allow {
		subject, queue, hasQueue := strings.Cut(rule, " ")
		if hasQueue && !slices.Contains(ownQueues[:], queue) {
			return fmt.Errorf("%s must not join the queue group %q", user, queue)
		}
		room, ok := roomFromSubject(subject)
		isWholeRoom := subject == protocol.RoomSubscribe(room) || subject == protocol.FeedSubscribe(room) || subject == protocol.RequestSubscribe(room)
		inRoom := ok && (isWholeRoom || isTopicRule(room, subject))
		if !inRoom && subject != protocol.InboxSubscribe(user) && subject != protocol.NoticeSubscribe(user) && subject != protocol.ServiceDiscovery {
			return fmt.Errorf("%s must not subscribe to %q", user, subject)
		}
	}
	return nil
}

// isPartOf reports whether subject lies within pattern, a subject that ends in ">".
func isPartOf(pattern, subject string) bool {
	return strings.HasPrefix(subject, strings.TrimSuffix(pattern, ">"))
}

// isTopicRule reports whether s allows subscribing to some topics of room. It must not end in "*", which nats-server would
// also let a subscription with ">" match.
func isTopicRule(room bus.RoomID, s string) bool {
	isInRoom := isPartOf(protocol.RoomTopicSubscribe(room, ">"), s) ||
		isPartOf(protocol.FeedTopicSubscribe(room, ">"), s) ||
		isPartOf(protocol.RequestTopicSubscribe(room, ">"), s)
	return isInRoom && !strings.HasSuffix(s, "*")
}

// encodeTags encodes a session's permissions as JWT tags, which servers include in connection events: see access.Session.
func encodeTags(tags []string) string { return `"tags":["` + strings.Join(tags, `","`) + `"]` }

// roomFromSubject returns the room in the second token of a subject.
func roomFromSubject(subject string) (bus.RoomID, bool) {
	_, rest, ok1 := strings.Cut(subject, ".")
	token, _, ok2 := strings.Cut(rest, ".")
	id, err := bus.ParseRoomID(token)
	return id, ok1 && ok2 && err == nil
}

// encodePermissions returns a user's permissions, limits and tags as JSON fields for the user JWT. The result is cached
// until the user's access changes.
func (m *minter) encodePermissions(userAccess *access.Access) ([]byte, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if cached, ok := m.permissionCache[userAccess.User.Key]; ok && cached.access == userAccess { // an Access is replaced, not modified, when it changes
		return cached.permissions, nil
	}

	perms := buildPermissions(userAccess)
	if err := validatePermissions(perms, userAccess.User.Key); err != nil {
		return nil, err
	}

	var raw bytes.Buffer
	enc := json.NewEncoder(&raw)
	enc.SetEscapeHTML(false) // every subject ends in ">"
	if err := enc.Encode(perms); err != nil {
		return nil, err
	}
	fields := bytes.TrimSuffix(bytes.TrimPrefix(raw.Bytes(), []byte("{")), []byte("}\n")) // without the enclosing braces
	subscriptions, payload := connLimits(userAccess)
	fields = fmt.Appendf(fields, `,"subs":%d,"data":-1,"payload":%d,%s`, subscriptions, payload, encodeTags(userAccess.Tags())) // the NATS limits; -1 means unlimited

	if len(m.permissionCache) > maxCachedPermissions {
		clear(m.permissionCache)
	}
	m.permissionCache[userAccess.User.Key] = cachedPermissions{userAccess, fields}
	return fields, nil
}

// admit builds the encrypted authorization response that admits a client to the rooms with the permissions in
// userAccess. The server ignores the response after expires.
func (m *minter) admit(authReq *authRequest, identity Request, userAccess *access.Access, expires time.Time) ([]byte, error) {
	perms, err := m.encodePermissions(userAccess)
	if err != nil {
		return nil, err
	}
	return m.admitToAccount(authReq, identity, userAccess, sys.UserAccount, perms, m.limitedSessionLength(authReq), expires)
}

// admitSuspended builds the encrypted response that admits a suspended user to the account WAIT, where nobody can
// publish. A denial would be worse, because most client libraries stop reconnecting after two denials.
//
// Some libraries also drop a denied subscription, so the client may subscribe to everything that a member may. In that
// account it receives only the notices about revocation and about too many connections.
func (m *minter) admitSuspended(authReq *authRequest, identity Request, userAccess *access.Access, expires time.Time) ([]byte, error) {
	key := userAccess.User.Key
	roomSubjects := `"room.>","feed.>"`
	if userAccess.Gateway { // the user may also receive requests
		roomSubjects += `,"ask.>","` + protocol.ServiceDiscovery + `"`
	}

	// Only active users may subscribe to the "admitted" notice, so denying it shows the client that it is suspended.
	perms := fmt.Appendf(nil, `"pub":{"deny":[">"]},"sub":{"allow":[%q,%q,%s],"deny":[%q]},"subs":%d,"data":-1,"payload":-1,%s`,
		protocol.InboxSubscribe(key), protocol.NoticeSubscribe(key), roomSubjects, protocol.NoticeSubject(key, protocol.NoticeAdmitted),
		baseSubscriptions+subscriptionsPerRoom*len(userAccess.Rooms), encodeTags(userAccess.Tags()))
	return m.admitToAccount(authReq, identity, userAccess, sys.SuspendedAccount, perms, m.limitedSessionLength(authReq), expires)
}

// admitToAccount builds the encrypted authorization response that admits a client to the given NATS account with the
// JSON-encoded permissions perms. The session lasts for sessionLen, or until userAccess expires if that is sooner. The
// server ignores the response after expires.
func (m *minter) admitToAccount(
	authReq *authRequest, identity Request, userAccess *access.Access, account string, perms []byte, sessionLen time.Duration, expires time.Time,
) ([]byte, error) {
	if userAccess.User.Key != identity.User {
		return nil, errors.New("the access belongs to another user")
	}

	sessionEnd := m.now().Add(sessionLen).Unix()
	if accessEnd := userAccess.CredentialExpiry(); accessEnd != 0 {
		sessionEnd = min(sessionEnd, accessEnd)
	}
	return m.signSession(authReq, identity, account, perms, sessionEnd, expires)
}

// limitedSessionLength returns the length of a session that is not open-ended.
func (m *minter) limitedSessionLength(c *authRequest) time.Duration {
	return sessionLength(m.ttl, c.serverID, c.clientID)
}

// signSession builds the encrypted authorization response that admits a client to account, for a session that lasts
// until the Unix time sessionEnd. It signs a user JWT with the JSON-encoded permissions perms, and wraps that in a
// response that is valid until expires.
func (m *minter) signSession(authReq *authRequest, identity Request, account string, perms []byte, sessionEnd int64, expires time.Time) ([]byte, error) {
	bufs := m.bufferPool.Get().(*responseBuffers)
	defer m.bufferPool.Put(bufs)
	bufs.claims = fmt.Appendf(bufs.claims[:0], userClaimsFormat,
		account, sessionEnd, m.newJWTID(), m.now().Unix(), authReq.keys.Issuer.Public,
		identity.User.NKey(), authReq.userNKey, perms, authReq.connectionType())
	bufs.user = signJWT(bufs.user[:0], authReq, bufs.claims)
	return m.sealResponse(bufs, authReq, "jwt", bufs.user, expires)
}

// Format strings for the claims of the user JWT and of the authorization response. They are used instead of
// encoding/json, which would take a tenth of the time of a connect. This is safe because every value is a number, an
// nkey, hex, base64 or a constant, so none needs escaping.
//
// In the user claims, aud is the session's account, which is how nats-server interprets it without an operator. A limit
// of -1 selects the limit in nats-server.conf; 0 would allow nothing.
const (
	userClaimsFormat = `{"aud":%q,"exp":%d,"jti":%q,"iat":%d,"iss":%q,"name":%q,"sub":%q,"nats":{%s,` +
		`"allowed_connection_types":[%q],"type":"user","version":2}}`
	responseClaimsFormat = `{"aud":%q,"exp":%d,"jti":%q,"iat":%d,"iss":%q,"sub":%q,"nats":{"%s":"%s","type":"authorization_response","version":2}}`
)

// deny builds the encrypted response that rejects a client.
func (m *minter) deny(authReq *authRequest, expires time.Time) ([]byte, error) {
	bufs := m.bufferPool.Get().(*responseBuffers)
	defer m.bufferPool.Put(bufs)
	return m.sealResponse(bufs, authReq, "error", []byte(DeniedMessage), expires)
}

// sealResponse builds, signs and encrypts an authorization response that is valid until expires. Its result is the JSON
// field named field, such as "jwt", with the given value. It uses bufs as scratch space, and value may point into bufs.
// The returned slice is newly allocated, so the caller may keep it.
func (m *minter) sealResponse(bufs *responseBuffers, authReq *authRequest, field string, value []byte, expires time.Time) ([]byte, error) {
	bufs.claims = fmt.Appendf(bufs.claims[:0], responseClaimsFormat,
		authReq.serverID, expires.Unix(), m.newJWTID(), m.now().Unix(), authReq.keys.Issuer.Public, authReq.userNKey, field, value)
	bufs.response = signJWT(bufs.response[:0], authReq, bufs.claims)

	var nonce [sealNonceSize]byte
	if _, err := io.ReadFull(m.rand, nonce[:]); err != nil {
		return nil, fmt.Errorf("randomness: %w", err)
	}
	sealed := make([]byte, 0, len(sealVersion)+len(nonce)+box.Overhead+len(bufs.response))
	sealed = append(append(sealed, sealVersion...), nonce[:]...)
	return box.SealAfterPrecomputation(sealed, bufs.response, &nonce, authReq.sharedKey), nil
}

var jwtHeader = base64.RawURLEncoding.EncodeToString([]byte(`{"typ":"JWT","alg":"` + jwt.AlgorithmNkey + `"}`))

// signJWT writes a JWT with these claims (JSON) into out, which must be empty, and returns the extended slice.
func signJWT(out []byte, authReq *authRequest, claims []byte) []byte {
	enc := base64.RawURLEncoding
	out = append(append(out, jwtHeader...), '.')
	out = enc.AppendEncode(out, claims)
	sig := ed25519.Sign(authReq.keys.Issuer.private, out)
	return enc.AppendEncode(append(out, '.'), sig)
}

func (m *minter) newJWTID() string {
	var b [16]byte
	_, _ = io.ReadFull(m.rand, b[:]) // never fails since Go 1.24, and an id of zeros would do no harm
	return hex.EncodeToString(b[:])
}
