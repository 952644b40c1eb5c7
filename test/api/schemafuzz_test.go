package api

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nkeys"
	"github.com/santhosh-tekuri/jsonschema/v6"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/sig"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/openapi"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

const (
	schemaFuzzLength  = 5 * time.Minute
	schemaFuzzWorkers = 6
	maxFuzzFailures   = 10 // failed requests end the run

	maxHeaderBytes = 16 << 10 // with the URL: see docs/reference/api.md
)

// fuzzedRates lifts the rate limits, so that a test can send requests as fast as it
// can.
var fuzzedRates = map[cluster.Service]map[string]string{
	cluster.Membership: {"UNIBUS_RATE_KEY": "1000000:1000000", "UNIBUS_RATE_ADDRESS": "1000000:1000000"},
}

// TestSchemaFuzz sends requests to a live cluster that its own /openapi.json allows or
// forbids, as an admin, an owner, a member and a stranger. The service must not fail.
// It must refuse what the document forbids, answer as documented, and repeat no secret
// in a refusal. UNIBUS_SEED repeats a run: request i of a seed always has the
// same content, but another signature.
func TestSchemaFuzz(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	f := newSchemaFuzz(t, tier.Seed(t))
	f.run(t, schemaFuzzLength)
	f.checkClusterHealthy(t)
	if f.failureCount.Load() == 0 { // otherwise the run has ended early
		for _, o := range f.ops {
			t.Logf("%-18s %v", o.id, f.statuses[o.id])
		}
		for _, m := range f.unreached() {
			t.Error(m)
		}
	}
}

// schemaFuzz has the document, and the users and things of the cluster to which valid
// requests refer.
type schemaFuzz struct {
	*apiWorld
	seed         uint64
	ops          []*fuzzOp
	people       map[string]*team.Person
	victims      []*team.Person
	tokens       []string // of open invites
	invites      []string // ids of other open invites
	reusable     []string // ids of a reusable invite to take over, of one to withdraw, and of one to renew
	rotatedToken string
	loginToken   string       // id of a token of alice
	sealer       *team.Person // owns the room vault, which is encrypted
	epoch        jsonObject   // the body that creates the next epoch of vault
	requestCount atomic.Int64
	failureCount atomic.Int64

	mu       sync.Mutex // guards Doc and statuses
	statuses map[string]map[int]int
}

// fuzzOp is one operation of the document.
type fuzzOp struct {
	id, method, path string
	params           []fuzzParam
	body             map[string]any // its schema, or nil if the operation has no body
	file             bool           // the body is a file
	check            *jsonschema.Schema
}

type fuzzParam struct {
	name, in string
	schema   map[string]any
	check    *jsonschema.Schema
}

// fuzzCase is one request, and the response that it must get.
type fuzzCase struct {
	i            int
	op           *fuzzOp
	caller       string
	signer       *team.Person
	method       string
	path         string // with the query
	body         []byte
	header       http.Header
	mutations    []string // how it was spoiled
	wantRejected bool     // the document forbids it
	unknown      bool     // no known user has signed it: 401
	hasLongList  bool     // a second long list could be nested in it, and three would take all memory
}

func (c *fuzzCase) String() string {
	return fmt.Sprintf("request %d (%s, %s): %s %.300s %v\n%.600q", c.i, c.caller, strings.Join(c.mutations, ", "),
		c.method, c.path, c.header, c.body)
}

func newSchemaFuzz(t *testing.T, seed uint64) *schemaFuzz {
	f := &schemaFuzz{
		apiWorld: newAPIWorld(t, cluster.Options{Env: fuzzedRates, Accounts: []string{"shop"}}), seed: seed,
		statuses: map[string]map[int]int{},
	}
	f.people = map[string]*team.Person{"admin": f.Admin, "owner": f.Alice, "member": f.Bob, "stranger": team.NewPerson(t, "stranger")}
	for i := range 6 {
		f.victims = append(f.victims, f.Add(t, fmt.Sprintf("victim-%d", i)))
	}
	alice := f.As(f.Alice)
	alice.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "ops"})
	f.AdminClient.MustChange(t, "PUT", "/v1/rooms/ops/members/bob", jsonObject{"role": "reader"})
	for _, room := range []string{"lab", "gone-0", "gone-1"} {
		f.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": room, "durable": room == "lab"})
	}
	f.sealer = f.Add(t, "sealer")
	_, public := f.sealer.SealKey(t, 1)
	f.As(f.sealer).MustChange(t, "PUT", "/v1/me/encryption-key", public)
	f.As(f.sealer).Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "vault", "encrypted": true})
	roster, _, body := buildEpoch(t, f.sealer, "vault", nil, map[*team.Person]bus.RoomRole{f.sealer: bus.Owner})
	f.As(f.sealer).MustChange(t, "POST", "/v1/rooms/vault/epochs", body)
	_, _, f.epoch = buildEpoch(t, f.sealer, "vault", roster, map[*team.Person]bus.RoomRole{f.sealer: bus.Owner})
	for _, name := range []string{"file", "refuse"} {
		if r := f.putFile(t, f.Admin, "/v1/rooms/lab/blobs/"+name, []byte("contents")); r.Status != http.StatusCreated {
			t.Fatal(r)
		}
	}
	for _, name := range []string{"renewed", "revoked"} {
		f.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms/lab/hooks", jsonObject{"name": name})
	}
	for _, name := range []string{"work", "deleted"} { // a job room would reject most of the retention limits that are tried
		team.AddUnprotectedQueue(t, f.Cluster, "lab", sdk.QueueConfig{Name: name})
	}
	for range 3 {
		if _, err := team.PublishDurable(f.ConnectNATS(t, 1, f.Admin), "lab", f.Admin, "x", "", "hidden soon", nil); err != nil {
			t.Fatal(err)
		}
	}
	for i := range 16 {
		var made struct{ Invite bus.InviteCreated }
		f.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/invites", jsonObject{"role": "member"}).Decode(t, &made)
		if i%2 == 0 {
			f.tokens = append(f.tokens, made.Invite.Token)
		} else {
			f.invites = append(f.invites, made.Invite.ID)
		}
	}
	for range 3 {
		var made struct{ Invite bus.InviteCreated }
		f.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/invites",
			jsonObject{"role": "member", "reusable": jsonObject{"max_uses": 5, "handles": "h*"}}).Decode(t, &made)
		f.reusable = append(f.reusable, made.Invite.ID)
	}
	var token struct{ Token bus.LoginTokenCreated }
	alice.Want(t, http.StatusCreated, "POST", "/v1/users/alice/tokens", jsonObject{"rooms": true}).Decode(t, &token)
	f.loginToken = token.Token.ID
	f.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/users/admin/tokens", jsonObject{"rooms": true}).Decode(t, &token)
	f.rotatedToken = token.Token.ID
	f.Add(t, "departed")
	f.AdminClient.MustChange(t, "POST", "/v1/users/departed/revoke", nil)
	f.AdminClient.MustChange(t, "PUT", "/v1/users/alice/grants/shop", jsonObject{})
	f.addWorkloadLogin(t, "pods")
	f.AdminClient.MustChange(t, "PUT", "/v1/issuers/unused", jsonObject{"url": unreachableIssuer})
	f.addReachableIssuer(t, "reachable")
	f.Doc.Succeeded = map[string]bool{} // only what the fuzzer reaches counts
	paths := f.Doc.Raw["paths"].(map[string]any)
	for _, path := range slices.Sorted(maps.Keys(paths)) {
		if path == protocol.WebSocketPath { // it needs a handshake: see TestWebSocket
			continue
		}
		item := paths[path].(map[string]any)
		for _, method := range slices.Sorted(maps.Keys(item)) {
			f.ops = append(f.ops, f.operation(t, path, method, item[method].(map[string]any)))
		}
	}
	return f
}

func (f *schemaFuzz) operation(t *testing.T, path, method string, raw map[string]any) *fuzzOp {
	compile := func(at string) *jsonschema.Schema {
		s, err := f.Doc.Schema("#/paths/" + openapi.EscapePointer(path) + "/" + method + at)
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	o := &fuzzOp{id: raw["operationId"].(string), method: strings.ToUpper(method), path: path}
	params, _ := raw["parameters"].([]any)
	for i, p := range params {
		p := p.(map[string]any)
		o.params = append(o.params, fuzzParam{
			p["name"].(string), p["in"].(string), p["schema"].(map[string]any), compile(fmt.Sprintf("/parameters/%d/schema", i)),
		})
	}
	if body, ok := raw["requestBody"].(map[string]any); ok {
		document, ok := body["content"].(map[string]any)["application/json"].(map[string]any)
		if o.file = !ok; ok {
			o.body = document["schema"].(map[string]any)
			o.check = compile("/requestBody/content/" + openapi.EscapePointer("application/json") + "/schema")
		}
	}
	return o
}

// run sends requests for the given time. It then goes on until each operation has
// succeeded once and was refused once, or has had 100 requests.
func (f *schemaFuzz) run(t *testing.T, length time.Duration) {
	end := time.Now().Add(length)
	most := int64(len(f.ops) * 100)
	var wg sync.WaitGroup
	for range schemaFuzzWorkers {
		wg.Go(func() {
			for f.failureCount.Load() < maxFuzzFailures {
				i := f.requestCount.Add(1) - 1
				if time.Now().After(end) && (i >= most || len(f.unreached()) == 0) {
					return
				}
				f.sendAndCheck(t, f.build(int(i)))
			}
		})
	}
	wg.Wait()
	t.Logf("%d requests", f.requestCount.Load())
}

// hostileValues are values that have broken parsers before, and a seed, because people paste
// seeds into the wrong field.
var hostileValues = []any{
	nil, true, false, 0, -1, 1, 1.5, json.Number("1e2"), json.Number("1.0"), json.Number("-0"), json.Number("1e400"),
	json.Number("9223372036854775807"), json.Number("9223372036854775808"), json.Number("99999999999999999999999"),
	"", " ", ".", "..", "*", ">", "a.b", "a/b", "null", "true", "0", "\x00", "a\n", "\r\nX: y", "\u2028", "\u202eops", "ｏｐｓ", "🦊", "é", "e\u0301",
	"A", "OPS", "-", "_", "%", "%2e", "%00", "$KV", "' OR 1=1", "../../etc", "<script>", "${x}", strings.Repeat("a", 33), strings.Repeat("a", 1025),
	strings.Repeat("0", 64), strings.Repeat("f", 64), "U" + strings.Repeat("A", 55), `"0"`, `W/"1"`, `"99999999999999999999"`,
	"1969-12-31T23:59:59Z", "1970-01-01T00:00:00Z", "9999-12-31T23:59:59Z", "9999-12-31T23:59:59-23:59", "0000-01-01T00:00:00Z",
	"2030-01-01T00:00:00,5Z", "2030-01-01T24:00:00Z", "2030-01-01T00:00:00+24:00", "2030-02-30T00:00:00Z", "2030-01-01 00:00:00Z", "2030-01-01T23:59:60Z",
	"2030-01-01t00:00:00z", "2030-01-01T00:00:00.999999999Z", "1.0", "0.0", "9223372036854775807.32767",
	plantedSeed, "x\x07" + plantedSeed,
	[]any{},
	[]any{nil},
	[]any{[]any{}},
	map[string]any{},
	map[string]any{"$ref": "#"},
	map[string]any{"": nil},
}

// plantedSeed looks like the seed of an identity, but belongs to nobody.
const plantedSeed = "SUAPLANTEDPLANTEDPLANTEDPLANTEDPLANTEDPLANTEDPLANTEDPLANTE"

// build makes request i.
func (f *schemaFuzz) build(i int) *fuzzCase {
	rng := rand.New(rand.NewPCG(f.seed, uint64(i)))
	c := &fuzzCase{i: i, op: f.ops[i%len(f.ops)], header: http.Header{}}
	c.method = c.op.method
	round := i / len(f.ops)
	c.caller = "admin"
	if round > 1 {
		c.caller = []string{"admin", "admin", "admin", "owner", "owner", "member", "member", "stranger"}[rng.IntN(8)]
	}
	c.signer = f.people[c.caller]
	if c.op.id == "enroll" && (round < 2 || c.caller == "stranger" || rng.IntN(2) == 0) { // a stranger who enrolls would become a known user
		c.caller, c.signer = "newcomer", seededPerson(rng)
	}
	if (c.op.id == "newEpoch" || c.op.id == "grantKeys") && (round < 2 || rng.IntN(2) == 0) {
		c.caller, c.signer = "sealer", f.sealer
	}
	c.unknown = c.caller == "stranger"

	values := map[string]any{}
	for _, p := range c.op.params {
		if p.in == "path" || (p.name == "topic" && round == 0) || (rng.IntN(3) == 0 && round > 0) {
			values[p.name] = f.value(rng, c, p.name, p.schema)
		}
	}
	var body any
	if c.op.body != nil {
		body = f.object(rng, c, c.op.body)
		c.header.Set("Content-Type", "application/json")
	}
	query := url.Values{}
	var raw []byte
	if c.op.file {
		c.header.Set("Content-Type", "application/octet-stream")
		body = strings.Repeat("contents", rng.IntN(20))
	}
	if round > 1 && rng.IntN(2) == 0 {
		body = f.mutateRequest(rng, c, values, query, body)
	}
	if body != nil {
		raw = marshalUnescaped(body)
	}
	f.assembleRequest(c, values, query, raw)
	if round > 1 && rng.IntN(8) == 0 {
		f.mutateBytes(rng, c)
	}
	return c
}

// assembleRequest assembles the request, and sets wantRejected if the document forbids a part of it.
func (f *schemaFuzz) assembleRequest(c *fuzzCase, values map[string]any, query url.Values, raw []byte) {
	path := c.op.path
	for _, p := range c.op.params {
		v, given := values[p.name]
		if !given {
			continue
		}
		text := fmt.Sprint(v)
		if p.in != "header" || printableASCII.MatchString(text) { // the HTTP client sends no other values
			c.wantRejected = c.wantRejected || !allowed(p, text)
		}
		switch p.in {
		case "path":
			path = strings.ReplaceAll(path, "{"+p.name+"}", url.PathEscape(text))
		case "query":
			query.Add(p.name, text)
		case "header":
			if printableASCII.MatchString(text) {
				c.header.Set(p.name, text)
			}
		}
	}
	c.path = path
	if len(query) > 0 {
		c.path += "?" + query.Encode()
	}
	c.body = raw
	if c.op.check != nil {
		value, err := jsonschema.UnmarshalJSON(bytes.NewReader(raw))
		c.wantRejected = c.wantRejected || err != nil || c.op.check.Validate(value) != nil
	}
}

var printableASCII = regexp.MustCompile(`^[!-~]([ -~]*[!-~])?$`)

// allowed reports whether the text of a parameter matches its schema.
func allowed(p fuzzParam, text string) bool {
	var v any = text
	switch p.schema["type"] {
	case "integer":
		number := regexp.MustCompile(`^(-?)0*([0-9]{1,18})$`).FindStringSubmatch(text) // a query may have leading zeros
		if number == nil {
			return false
		}
		v = json.Number(number[1] + number[2])
	case "boolean":
		if text != "true" && text != "false" {
			return false
		}
		v = text == "true"
	}
	return p.check.Validate(v) == nil
}

// mutateRequest changes one or two parts of a request. The result may still be valid.
func (f *schemaFuzz) mutateRequest(rng *rand.Rand, c *fuzzCase, values map[string]any, query url.Values, body any) any {
	fields, _ := body.(map[string]any)
	did := func(format string, args ...any) { c.mutations = append(c.mutations, fmt.Sprintf(format, args...)) }
	for range 1 + rng.IntN(2) {
		bad := hostileValues[rng.IntN(len(hostileValues))]
		switch what := rng.IntN(10); {
		case what < 4 && len(c.op.params) > 0:
			p := c.op.params[rng.IntN(len(c.op.params))]
			if s, ok := bad.(string); !ok || rng.IntN(3) == 0 {
				bad = mutateString(rng, fmt.Sprint(f.value(rng, c, p.name, p.schema)))
			} else if len(s) > 300 {
				bad = s[:300]
			}
			values[p.name] = bad
			did("%s %s", p.in, p.name)
		case what < 8 && len(fields) > 0:
			name := pick(rng, slices.Sorted(maps.Keys(fields)))
			switch rng.IntN(6) {
			case 0:
				delete(fields, name)
				did("without %s", name)
			case 1:
				fields[strings.ToUpper(name)] = fields[name]
				did("%s in capitals", name)
			case 2:
				fields[pick(rng, []string{"status", "admin", "__proto__", "v", "", "revision", plantedSeed})] = bad
				did("a field more")
			case 3:
				if s, ok := fields[name].(string); ok {
					bad = mutateString(rng, s)
				}
				fallthrough
			default:
				fields[name] = bad
				did("%s", name)
			}
		case what == 8:
			query.Add(pick(rng, []string{"limit", "Limit", "after", "all", "x", "", "role"}), fmt.Sprint(rng.IntN(600)))
			did("a parameter")
			c.wantRejected = c.wantRejected || !f.queryIsFine(c, query)
		default:
			body = bad
			did("the body")
			if c.op.body == nil {
				c.header.Set("Content-Type", "application/json")
				c.wantRejected = c.wantRejected || (body != nil && !c.op.file)
			}
			return body
		}
	}
	return body
}

// queryIsFine reports whether every parameter is documented, given once and valid.
func (f *schemaFuzz) queryIsFine(c *fuzzCase, query url.Values) bool {
	for name, given := range query {
		i := slices.IndexFunc(c.op.params, func(p fuzzParam) bool { return p.in == "query" && p.name == name })
		if i < 0 || len(given) != 1 || !allowed(c.op.params[i], given[0]) {
			return false
		}
	}
	return true
}

// mutateBytes breaks a request in a way that no JSON value can express.
func (f *schemaFuzz) mutateBytes(rng *rand.Rand, c *fuzzCase) {
	did := func(what string, refuse bool) {
		c.mutations = append(c.mutations, what)
		c.wantRejected = c.wantRejected || refuse
	}
	if c.op.file { // a file may have any bytes
		c.body = bytes.Repeat([]byte{byte(c.i)}, rng.IntN(2*sig.MaxBody))
		did("other bytes", false)
		return
	}
	hasBody := c.op.body != nil
	switch rng.IntN(9) {
	case 0:
		c.method = pick(rng, []string{"GET", "POST", "PUT", "PATCH", "DELETE", "HEAD", "OPTIONS", "BREW", "get"})
		c.wantRejected = false // another operation may allow it
		did("method", false)
	case 1:
		c.header["Content-Type"] = []string{pick(rng,
			[]string{
				"text/plain", "application/xml", "application/json; charset=utf-16", "application/jsonp",
				"multipart/form-data; boundary=x", "application/json, text/html", "/",
			})}
		did("content type", hasBody)
	case 2:
		if i := bytes.LastIndexByte(c.body, '}'); i > 1 && c.body[0] == '{' && hasBody { // repeats the first field
			field, _, _ := bytes.Cut(c.body[1:i], []byte(","))
			if bytes.ContainsAny(field, "{[") || !bytes.Contains(field, []byte(":")) {
				return
			}
			c.body = slices.Concat(c.body[:i], []byte(","), field, []byte("}"))
			did("a field twice", true)
		}
	case 3:
		c.body = append(slices.Clone(c.body), pick(rng, []string{"{}", " 1", "\x00", ",", "}"})...)
		did("more behind it", true)
	case 4:
		c.body = append([]byte(pick(rng, []string{"\xef\xbb\xbf", "\xff\xfe", "/**/", "[", "\x00"})), c.body...)
		did("more before it", true)
	case 5:
		c.body = bytes.Repeat([]byte(`{"a":`), 1+rng.IntN(12_000))
		did("deep", true)
	case 6:
		c.body = append(bytes.Repeat([]byte(" "), 60_000), c.body...)
		did("spaces", false)
	case 7:
		if c.op.id == "newEpoch" { // it accepts larger bodies: see largeBodies
			break
		}
		c.body = append(bytes.Repeat([]byte(" "), sig.MaxBody), c.body...)
		did("too large", false)
		c.unknown = c.unknown || len(c.body) > sig.MaxBody
	case 8:
		if len(c.body) > 2 {
			c.body = slices.Clone(c.body[:len(c.body)-1-rng.IntN(len(c.body)-1)])
			did("cut off", true)
		}
	}
	if !hasBody && len(c.body) > 0 {
		c.wantRejected = true
	}
}

// mutateString returns a text that differs a little from s.
func mutateString(rng *rand.Rand, s string) string {
	switch rng.IntN(8) {
	case 0:
		return s + "\n"
	case 1:
		return " " + s
	case 2:
		return strings.ToUpper(s)
	case 3:
		return s + s
	case 4:
		return s[:rng.IntN(len(s)+1)]
	case 5:
		return s + "\x00"
	case 6:
		return strings.Replace(s, "a", "а", 1) // Cyrillic
	}
	return s + string(rune(rng.IntN(0x2000)))
}

func pick[T any](rng *rand.Rand, list []T) T { return list[rng.IntN(len(list))] }

// object returns a body that its schema allows.
func (f *schemaFuzz) object(rng *rand.Rand, c *fuzzCase, schema map[string]any) map[string]any {
	out := map[string]any{}
	required, _ := schema["required"].([]any)
	properties := schema["properties"].(map[string]any)
	for _, name := range slices.Sorted(maps.Keys(properties)) {
		if slices.Contains(required, any(name)) || rng.IntN(2) == 0 {
			out[name] = f.value(rng, c, name, properties[name].(map[string]any))
		}
	}
	switch c.op.id { // conditions that a schema cannot express
	case "setEncryptionKey":
		k := bus.EncryptionKey{
			N: uint64(c.i) + 1, Public: make([]byte, bus.EncryptionKeySize),
			CreatedAt: time.Unix(1_800_000_000, 0).UTC(),
		}
		k.Signature, _ = c.signer.Sign(k.SignedBytes(c.signer.Key()))
		out = map[string]any{"n": k.N, "public": k.Public, "created_at": k.CreatedAt, "signature": k.Signature}
	case "enroll":
		out["handle"] = fmt.Sprintf("newcomer-%d", c.i)
	case "newEpoch":
		if c.signer == f.sealer {
			out = maps.Clone(f.epoch)
		}
	case "grantKeys":
		if c.i < len(f.ops) {
			out = map[string]any{"envelopes": []any{}}
		}
	case "changeRoom": // only a durable room can have a retention
		if c.i < len(f.ops) {
			out = map[string]any{"description": "changed"}
		}
	case "setMember", "previewMember": // an admission must be signed by the caller
		if c.i < len(f.ops) {
			delete(out, "admission")
		}
	case "setConsent":
		if c.i < len(f.ops) {
			out = map[string]any{"users": []string{"alice"}, "rooms": []string{"ops"}}
		}
	case "grantAccount", "previewGrant": // patterns and mode must agree
		if c.i < len(f.ops) {
			out = map[string]any{}
		}
	case "previewPlan": // a change needs the fields of its action
		if c.i < len(f.ops) {
			out = map[string]any{}
		}
	case "createLoginToken":
		if c.i < len(f.ops) {
			out = map[string]any{"rooms": true}
		}
	case "rotateLoginToken":
		if c.i < len(f.ops) {
			out = map[string]any{}
		}
	case "checkMachineSetup":
		if c.i < len(f.ops) {
			out = map[string]any{"handle": "checked"}
		}
	case "setIssuer":
		if c.i < len(f.ops) {
			out = map[string]any{"url": unreachableIssuer}
		}
	case "setWorkloadLogin":
		if c.i < len(f.ops) {
			out = workloadRule("prod")
		}
	case "createInvite": // only a reusable one has accounts
		if c.i < len(f.ops) {
			delete(out, "app_accounts")
			delete(out, "default_app_account")
		}
	case "changeUser":
		if len(out) == 0 {
			out["role"] = "member"
		}
	}
	return out
}

// value returns a value that its schema allows. If the field names something in the
// cluster, the value usually names something that exists.
func (f *schemaFuzz) value(rng *rand.Rand, c *fuzzCase, name string, schema map[string]any) any {
	if v := f.existingValue(rng, c, name); v != nil {
		return v
	}
	if list, ok := schema["enum"].([]any); ok {
		return pick(rng, list)
	}
	kind, _ := schema["type"].(string)
	if list, ok := schema["type"].([]any); ok {
		kind = fmt.Sprint(pick(rng, list))
	}
	switch kind {
	case "null":
		return nil
	case "boolean":
		return rng.IntN(2) == 0
	case "integer":
		low, high := schemaBound(schema["minimum"], 0), schemaBound(schema["maximum"], 1<<40)
		return pick(rng, []int64{low, high, low + rng.Int64N(high-low+1)})
	case "array":
		list := []any{}
		length := pick(rng, []int{0, 1, 3, int(schemaBound(schema["maxItems"], 8))})
		if c.hasLongList {
			length = min(length, 3)
		}
		c.hasLongList = c.hasLongList || length > 8
		for range length {
			list = append(list, f.value(rng, c, "", schema["items"].(map[string]any)))
		}
		return list
	case "object":
		return f.object(rng, c, schema)
	}
	switch pattern, _ := schema["pattern"].(string); {
	case pattern != "":
		re, err := syntax.Parse(pattern, syntax.Perl)
		if err != nil {
			panic(err) // jsonschema has compiled the same pattern
		}
		return generateMatch(rng, re.Simplify())
	case schema["format"] == "date-time":
		return pick(rng, []string{"2099-12-31T23:59:59Z", "2030-06-01T12:00:00.123+02:00", "9999-12-31T23:59:59Z"})
	case schema["contentEncoding"] == "base64":
		return []byte("bytes")
	}
	return strings.Repeat(pick(rng, []string{"x", "é", "🦊"}), int(pick(rng, []int64{0, 1, schemaBound(schema["maxLength"], 64)})))
}

// existingValue returns the name of a user or thing in the cluster, or nil if the field names
// none. Operations that end something get users and things that no other request
// needs.
func (f *schemaFuzz) existingValue(rng *rand.Rand, c *fuzzCase, name string) any {
	first := c.i < len(f.ops) // the first request of each operation must succeed
	switch name {
	case "user":
		list := []string{"alice", "bob", f.Bob.Key().Hex(), f.Alice.Key().NKey(), "victim-5", "nobody"}
		switch c.op.id {
		case "revokeUser":
			list = []string{"victim-0", f.victims[0].Key().Hex(), "nobody"}
		case "suspendUser", "resumeUser":
			list = []string{"victim-1", "victim-2", f.victims[2].Key().NKey(), "victim-0"}
		case "keepSecrets":
			list = []string{"departed", "bob", "nobody"}
		case "rotateUser":
			list = []string{"victim-3", f.victims[4].Key().Hex()}
		case "changeUser":
			list = []string{f.victims[5].Key().NKey(), f.victims[2].Key().Hex(), f.victims[0].Key().NKey()}
		case "removeMember":
			list = []string{"bob", "victim-5", "nobody"}
		case "createLoginToken":
			list = []string{"admin", "alice", "bob", "nobody"}
		case "setWorkloadLogin", "revokeWorkloadLogin":
			list = []string{"pods", "bob", "nobody"}
		case "grantKeys":
			list = []string{"sealer", "bob", "nobody"}
		}
		if first {
			return list[0]
		}
		return pick(rng, list)
	case "issuer":
		if c.op.id == "removeIssuer" && first {
			return "unused"
		}
		if c.op.id == "fetchIssuerKeys" && first {
			return "reachable"
		}
	case "name":
		switch {
		case c.op.id == "revokeWorkloadLogin":
			return "k8s"
		case !strings.Contains(c.op.path, "/blobs/"):
			return nil
		case c.op.id == "deleteBlob":
			return pick(rng, []string{"refuse", "stored-1", "stored-2"})
		case c.op.id == "putBlob":
			return fmt.Sprintf("stored-%d", rng.IntN(5))
		case first:
			return "file"
		}
		return pick(rng, []string{"file", "stored-0", "stored-3", "nothing"})
	case "room":
		switch {
		case (first || rng.IntN(2) == 0) && (strings.Contains(c.op.path, "/queue") || strings.Contains(c.op.path, "/consumers")):
			return "lab"
		case first && (strings.Contains(c.op.path, "/blobs") || strings.Contains(c.op.path, "/hooks") || c.op.id == "hideMessage"): // the admin is not a member of the others
			return "lab"
		case c.op.id == "createRoom":
			return fmt.Sprintf("room-%d", c.i)
		case c.op.id == "archiveRoom":
			return fmt.Sprintf("gone-%d", rng.IntN(2))
		case first && slices.Contains([]string{"roomKeys", "newEpoch", "grantKeys"}, c.op.id):
			return "vault"
		case first && slices.Contains([]string{"listMessages", "acceptRoom", "lastMessage", "listResponders"}, c.op.id): // the admin is a member of lab
			return "lab"
		case first:
			return "ops"
		}
		return pick(rng, []string{"ops", "lab", "vault", "gone-0", "nowhere"})
	case "topic":
		if c.op.id == "lastMessage" || c.op.id == "listResponders" {
			return "x"
		}
	case "account", "app_account":
		if first || rng.IntN(2) == 0 {
			return "shop"
		}
	case "queue":
		if c.op.id == "setQueue" || c.op.id == "deleteQueue" {
			return "configured"
		}
		return "work"
	case "topics", "max_deliver", "ack_wait_ms", "max_ack_pending":
		if c.op.id == "setQueue" && (first || rng.IntN(4) > 0) {
			return map[string]any{
				"topics": []any{"configured"}, "max_deliver": int64(5), "ack_wait_ms": int64(1000), "max_ack_pending": int64(1 + rng.IntN(9)),
			}[name]
		}
	case "consumer":
		return "shared-deleted"
	case "hook":
		return map[string]string{"renewHook": "renewed", "endOldHookSecrets": "renewed", "revokeHook": "revoked"}[c.op.id]
	case "seq":
		return int64(1 + rng.IntN(3))
	case "handle":
		return fmt.Sprintf("%s-%d", pick(rng, []string{"h", "handle_"}), c.i)
	case "owner":
		return pick(rng, []string{"alice", "bob", "admin"})
	case "sign_pub":
		k := seededPerson(rng).Key()
		return pick(rng, []string{k.Hex(), k.NKey()})
	case "token":
		if first {
			return f.tokens[0]
		}
		return pick(rng, f.tokens)
	case "handles":
		return "web-*"
	case "max_uses":
		return int64(1 + rng.IntN(9))
	case "secret":
		if c.op.id == "rotateLoginToken" {
			return bus.NewSuccessorToken(f.rotatedToken)
		}
	case "id":
		if c.op.id == "rotateLoginToken" {
			return f.rotatedToken
		}
		if c.op.id == "revokeLoginToken" {
			return f.loginToken
		}
		if n := slices.Index([]string{"takeOverInvite", "revokeInviteUsers", "renewInvite"}, c.op.id); n >= 0 && (first || rng.IntN(2) == 0) {
			return f.reusable[n]
		}
		if first {
			return f.invites[0]
		}
		return pick(rng, append([]string{"0123456789abcdef"}, f.invites...))
	case "If-Match":
		return pick(rng, []string{"*", `"1"`, `"999999999999999999"`})
	case "after":
		if c.op.id == "listGrants" || c.op.id == "listLoginTokens" || c.op.id == "listWorkloadLogins" {
			return f.Bob.Key().Hex()
		}
		return pick(rng, []string{f.Bob.Key().Hex(), "ops", "1.0", "9223372036854775807.0"})
	case "only_this_key": // true is refused if the path has a handle
		if first {
			return false
		}
	case "actor":
		return pick(rng, []string{"direct", "admin", f.Bob.Key().NKey()})
	}
	return nil
}

func schemaBound(v any, otherwise int64) int64 {
	n, ok := v.(json.Number)
	if !ok {
		return otherwise
	}
	i, err := n.Int64()
	if err != nil {
		return otherwise
	}
	return i
}

// generateMatch returns a text that the expression matches.
func generateMatch(rng *rand.Rand, re *syntax.Regexp) string {
	switch re.Op {
	case syntax.OpLiteral:
		return string(re.Rune)
	case syntax.OpCharClass:
		i := 2 * rng.IntN(len(re.Rune)/2)
		return string(re.Rune[i] + rng.Int32N(re.Rune[i+1]-re.Rune[i]+1))
	case syntax.OpCapture:
		return generateMatch(rng, re.Sub[0])
	case syntax.OpConcat:
		var b strings.Builder
		for _, sub := range re.Sub {
			b.WriteString(generateMatch(rng, sub))
		}
		return b.String()
	case syntax.OpAlternate:
		return generateMatch(rng, pick(rng, re.Sub))
	case syntax.OpQuest:
		if rng.IntN(3) == 0 {
			return ""
		}
		return generateMatch(rng, re.Sub[0])
	case syntax.OpStar, syntax.OpPlus:
		var b strings.Builder
		for range 1 + rng.IntN(4) {
			b.WriteString(generateMatch(rng, re.Sub[0]))
		}
		return b.String()
	}
	return "" // the start and the end of the text
}

// seededPerson returns a new person, whose key follows from rng.
func seededPerson(rng *rand.Rand) *team.Person {
	raw := make([]byte, 32)
	for i := range raw {
		raw[i] = byte(rng.Uint32())
	}
	seed, err := nkeys.EncodeSeed(nkeys.PrefixByteUser, nkeys.AlgEd25519, raw)
	if err != nil {
		panic(err)
	}
	kp, err := nkeys.FromSeed(seed)
	if err != nil {
		panic(err)
	}
	p, err := team.PersonFromKeyPair("newcomer", kp)
	if err != nil {
		panic(err)
	}
	return p
}

// marshalUnescaped returns v as JSON. Unlike json.Marshal, it does not escape characters for
// HTML.
func marshalUnescaped(v any) []byte {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	if err := e.Encode(v); err != nil {
		panic(err)
	}
	return bytes.TrimSpace(b.Bytes())
}

var oddPath = regexp.MustCompile(`//|/\.\.?(/|$)|/$|%(0|1|2e|2f|5c|7f)`)

// sendAndCheck sends one request and checks its response.
func (f *schemaFuzz) sendAndCheck(t *testing.T, c *fuzzCase) {
	client := f.API(c.i%3+1, c.signer)
	q := team.Request{Method: c.method, Path: c.path, Body: c.body, Header: c.header, Stream: c.op.file}
	if _, err := client.Build(t.Context(), q); err != nil { // such a request cannot be signed
		client.Signer, c.unknown = nil, true
		c.mutations = append(c.mutations, "unsigned")
	}
	probe := !strings.HasPrefix(c.op.path, "/v1/")
	if probe { // with another method the path is an unknown one
		client.Signer = nil
		isHealthProbe := slices.Contains([]string{"/healthz", "/readyz", "/livez"}, c.op.path) &&
			(c.method == http.MethodHead || c.method == http.MethodOptions)
		c.unknown = c.method != c.op.method && !isHealthProbe
	}
	r, err := client.Send(t.Context(), q)
	if err != nil {
		f.failureCount.Add(1)
		t.Errorf("%s: %v", c, err)
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.statuses[c.op.id] == nil {
		f.statuses[c.op.id] = map[int]int{}
	}
	f.statuses[c.op.id][r.Status]++
	if len(c.path) > maxHeaderBytes && r.Status == http.StatusRequestHeaderFieldsTooLarge { // a schema limits each parameter, but not their sum
		return
	}
	bare, _, _ := strings.Cut(c.path, "?")
	odd := oddPath.MatchString(strings.ToLower(bare))
	complain := func(why string) {
		f.failureCount.Add(1)
		t.Errorf("%s\nanswered %.1000s\n%s", c, r, why)
	}
	early := c.op.id == "newEpoch" && (r.Status == http.StatusForbidden || r.Status == http.StatusNotFound) // a large body is read only from owners
	switch {
	case r.Status >= 500:
		complain("a fault of the service")
	case probe && c.method == c.op.method:
	case c.unknown && r.Status != http.StatusUnauthorized:
		complain("nobody who is known asked: want 401")
	case odd && r.Status/100 != 4:
		complain("an odd path leads somewhere")
	case c.wantRejected && !odd && !early && c.method == c.op.method && r.Status != http.StatusBadRequest &&
		r.Status != http.StatusUnauthorized:
		complain("the document does not allow it: want 400")
	case c.wantRejected && r.Status == http.StatusUnauthorized && !c.unknown && !odd && c.op.id != "enroll":
		complain("the caller is known: want 400")
	}
	if r.Status >= 400 && !probe && c.method != http.MethodHead {
		var p protocol.Problem
		if r.Header.Get("Content-Type") != "application/problem+json" || json.Unmarshal(r.Body, &p) != nil ||
			p.Status != r.Status || !strings.HasPrefix(p.Type, protocol.ProblemType) || p.Title == "" {
			complain("no problem document")
		}
		for _, secret := range append([]string{plantedSeed}, f.tokens...) {
			if bytes.Contains(r.Body, []byte(secret)) {
				complain("repeats a secret")
			}
		}
	}
	if c.method == http.MethodHead || c.method != strings.ToUpper(c.method) { // no operation has such a method
		return
	}
	if err := f.Doc.Check(c.method, bare, r); err != nil {
		complain(err.Error())
	}
}

// unreached lists the operations that have not succeeded yet, and those that were not
// refused yet.
func (f *schemaFuzz) unreached() (missing []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, o := range f.ops {
		statuses := f.statuses[o.id]
		needsProvider := o.id == "offerSignIn" || o.id == "testSSO" // TestSSO has one
		if !f.Doc.Succeeded[o.id] && !needsProvider {
			missing = append(missing, fmt.Sprintf("%s never succeeded: %v", o.id, statuses))
		}
		if strings.HasPrefix(o.path, "/v1/") &&
			((statuses[http.StatusBadRequest] == 0 && o.id != "enroll") || statuses[http.StatusUnauthorized] == 0) {
			missing = append(missing, fmt.Sprintf("%s was never refused: %v", o.id, statuses))
		}
	}
	return missing
}

// checkClusterHealthy checks that the cluster still serves, that its audit verifies, and that no
// log has an error or a secret.
func (f *schemaFuzz) checkClusterHealthy(t *testing.T) {
	for _, i := range f.Nodes() {
		if err := f.Healthy(t.Context(), i); err != nil {
			t.Error(err)
		}
		log, err := os.ReadFile(f.LogFile(i, cluster.Membership))
		if err != nil {
			t.Fatal(err)
		}
		for _, bad := range []string{`level=ERROR`, `"level":"ERROR"`, "panic", plantedSeed, "ubi_"} {
			if at := bytes.Index(log, []byte(bad)); at >= 0 {
				t.Errorf("the log of n%d holds %s:\n%.600s", i, bad, log[max(0, at-200):])
			}
		}
	}
	var report struct{ Report bus.AuditReport }
	f.AdminClient.Want(t, 200, "GET", "/v1/audit/verify", nil).Decode(t, &report)
	if !report.Report.OK {
		t.Errorf("verify: %+v", report.Report)
	}
}
