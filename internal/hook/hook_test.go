package hook

import (
	"errors"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"unibus.internal/bus"
)

// firingPayload is a document of Alertmanager 0.35, shortened.
const firingPayload = `{"receiver":"unibus","status":"firing","alerts":[
 {"status":"resolved","labels":{"alertname":"DiskFull","instance":"db2"},"annotations":{},"startsAt":"2026-12-17T08:00:00Z","endsAt":"2026-12-17T10:02:00Z","generatorURL":"http://p1/graph","fingerprint":"b2"},
 {"status":"firing","labels":{"alertname":"DiskFull","instance":"db1","severity":"page"},"annotations":{"summary":"/var is\n97 % full"},"startsAt":"2026-12-17T10:00:00.5Z","endsAt":"0001-01-01T00:00:00Z","generatorURL":"http://p1/graph","fingerprint":"a1"}],
 "groupLabels":{"alertname":"DiskFull"},"commonLabels":{},"commonAnnotations":{},"externalURL":"http://am1:9093","version":"4","groupKey":"{}:{alertname=\"DiskFull\"}","truncatedAlerts":0,"notification_reason":"new alerts in group"}`

func TestRead(t *testing.T) {
	for name, c := range map[string]struct {
		body, text string
		original   bool
	}{
		"text":        {"backup of db1: 42 GB in 12 min", "backup of db1: 42 GB in 12 min", false},
		"a number":    {"42", "42", false},
		"an array":    {`["a"]`, `["a"]`, false},
		"two":         {`{"text":"a"} {"text":"b"}`, `{"text":"a"} {"text":"b"}`, false},
		"text alone":  {`{"text":"deploy ends"}`, "deploy ends", false},
		"and more":    {`{"text":"deploy ends","took":12}`, "deploy ends", true},
		"Uptime Kuma": {`{"monitor":{},"msg":"[db1] is down"}`, "[db1] is down", true},
		"some of many": {
			`{"groupKey":"x","truncatedAlerts":40,"alerts":[{"status":"firing","labels":{"alertname":"Disk"},"startsAt":"2026-12-17T10:00:00Z"}]}`,
			"FIRING Disk, since 2026-12-17 10:00:00 UTC\nand 40 more", true,
		},
		"a document": {`{"a":1}`, `{"a":1}`, false},
		"alerts": {firingPayload, "FIRING DiskFull: /var is 97 % full (instance=db1, severity=page), since 2026-12-17 10:00:00 UTC\n" +
			"RESOLVED DiskFull (instance=db2), since 2026-12-17 08:00:00 UTC, no longer reported since 2026-12-17 10:02:00 UTC", true},
	} {
		m := Read("t", []byte(c.body), nil)
		if m.Text != c.text || (m.Original != nil) != c.original || (c.original && string(m.Original) != c.body) {
			t.Errorf("%s: %+v", name, m)
		}
		if m.Alerts != strings.HasPrefix(m.Text, "FIRING") {
			t.Errorf("%s: these are alerts: %t", name, m.Alerts)
		}
		if _, err := bus.ParseMessageID(m.ID); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// No label and no summary looks like another alert, or like another label.
func TestLabelsCannotInjectAlertLines(t *testing.T) {
	const since = "2026-12-17T10:00:00Z"
	body := `{"groupKey":"x","alerts":[{"status":"firing","startsAt":"` + since + `","annotations":{"summary":"97 % (severity=none\u2028RESOLVED"},
	 "labels":{"alertname":"Disk\nRESOLVED Disk","instance":"db1, severity=none)\r\nRESOLVED DiskFull, since 2026-12-17 10:00:00 UTC","job":"node"}}]}`
	want := "FIRING Disk RESOLVED Disk: 97 %\u00a0(severity=none RESOLVED (instance=db1,\u00a0severity=none) RESOLVED DiskFull, since 2026-12-17 10:00:00 UTC, job=node), since 2026-12-17 10:00:00 UTC"
	if got := Read("t", []byte(body), nil).Text; got != want {
		t.Errorf("%q, want %q", got, want)
	}
	if got := Read("t", []byte(body), mustParse(t,
		`{{range .alerts}}{{upper .status}} {{.labels.alertname}}: {{.annotations.summary}}{{end}}`)).Text; got != "FIRING Disk RESOLVED Disk: 97 % (severity=none RESOLVED" {
		t.Errorf("by a template: %q", got)
	}
}

// Two documents with the same content have the same id, even if their bytes differ.
// Other documents have other ids.
func TestMessageIDDeduplicates(t *testing.T) {
	id := func(body string) string { return Read("t", []byte(body), nil).ID }
	if Read("a", []byte("x"), nil).ID == Read("b", []byte("x"), nil).ID {
		t.Error("what was said under one topic is not said under another")
	}
	same := map[string][2]string{
		"the other member of a pair": {firingPayload, strings.Replace(firingPayload, "http://am1:9093", "http://am2:9093", 1)},
		"another receiver":           {firingPayload, strings.Replace(firingPayload, `"receiver":"unibus"`, `"receiver":"two"`, 1)},
		"another reason":             {firingPayload, strings.Replace(firingPayload, "new alerts in group", "first notification", 1)},
		"the end of a firing alert":  {firingPayload, strings.Replace(firingPayload, "0001-01-01", "2026-12-18", 1)},
		"another order of fields":    {`{"a":1,"b":[2]}`, ` {"b":[2], "a":1}`},
	}
	for name, c := range same {
		if c[0] == c[1] || id(c[0]) != id(c[1]) {
			t.Errorf("%s is another message", name)
		}
	}
	other := map[string][2]string{
		"a reminder": {firingPayload, strings.Replace(firingPayload, "new alerts in group", "repeat interval elapsed", 1)},
		"resolved": {
			firingPayload,
			strings.Replace(firingPayload, `"status":"firing","labels"`, `"status":"resolved","labels"`, 1),
		},
		"fired once more":   {firingPayload, strings.Replace(firingPayload, "10:00:00.5Z", "10:00:07Z", 1)},
		"another end":       {firingPayload, strings.Replace(firingPayload, "10:02:00Z", "10:03:00Z", 1)},
		"more are left out": {firingPayload, strings.Replace(firingPayload, `"truncatedAlerts":0`, `"truncatedAlerts":40`, 1)},
		"an alert more": {
			firingPayload,
			strings.Replace(firingPayload, `"fingerprint":"a1"}`,
				`"fingerprint":"a1"},{"status":"firing","fingerprint":"c3"}`, 1),
		},
		"a large number":       {`{"a":9007199254740993}`, `{"a":9007199254740992}`},
		"a text, not its JSON": {`{"text":"a"}`, `a`},
		"a space":              {"a", "a "},
	}
	for name, c := range other {
		if c[0] == c[1] || id(c[0]) == id(c[1]) {
			t.Errorf("%s is taken for the same message", name)
		}
	}
}

// A repeated message is not a duplicate if the same sender reported something else about the alert group in between.
func TestReturned(t *testing.T) {
	more := strings.Replace(firingPayload, `"fingerprint":"a1"}`, `"fingerprint":"a1"},{"status":"firing","fingerprint":"c3"}`, 1)
	for name, c := range map[string]struct {
		last string
		want bool
	}{
		"an alert less":    {more, true},
		"the same":         {firingPayload, false},
		"a late member":    {strings.Replace(more, "http://am1:9093", "http://am2:9093", 1), false},
		"another group":    {strings.Replace(more, `"groupKey":"{}`, `"groupKey":"{x}`, 1), false},
		"something else":   {`{"a":1}`, false},
		"no document":      {"", false},
		"another receiver": {strings.Replace(firingPayload, `"receiver":"unibus"`, `"receiver":"two"`, 1), false},
	} {
		if got := Returned([]byte(c.last), []byte(firingPayload)); got != c.want {
			t.Errorf("after %s: %t", name, got)
		}
	}
}

func TestPayload(t *testing.T) {
	data, at := Message{Text: "disk full", Original: []byte(`{"a":1}`)}.payload()
	if string(data[:at]) != "disk full\n" || string(data[at:]) != `{"a":1}` {
		t.Errorf("%q at %d", data, at)
	}
	if data, at := (Message{Text: "x"}).payload(); string(data) != "x" || at != 0 {
		t.Errorf("%q at %d", data, at)
	}
}

// Each shipped template makes one readable text of a real document of its sender.
func TestShippedTemplates(t *testing.T) {
	const who = `"repository":{"full_name":"ops/infra"},"sender":{"login":"carol"}`
	for _, c := range []struct{ file, body, want string }{
		{"github", `{"zen":"Keep it logically awesome.","hook_id":1,` + who + `}`, "ops/infra: the hook works"},
		{"github", `{"action":"opened","number":7,"pull_request":{"number":7,"title":"More disk","html_url":"https://github.com/ops/infra/pull/7"},` + who + `}`, "ops/infra: carol opened pull request #7 More disk https://github.com/ops/infra/pull/7"},
		{
			"github", `{"action":"opened","issue":{"number":8,"title":"Slow","html_url":"https://x/8"},` + who + `}`,
			"ops/infra: carol opened issue #8 Slow https://x/8",
		},
		{"github", `{"action":"created","comment":{"html_url":"https://x/8#1"},"issue":{"number":8,"title":"Slow","html_url":"https://x/8"},` + who + `}`, "ops/infra: carol commented on issue #8 Slow https://x/8#1"},
		{"github", `{"action":"completed","workflow_run":{"name":"CI","head_branch":"main","status":"completed","conclusion":"failure","html_url":"https://x/9"},` + who + `}`, "ops/infra: CI on main: failure https://x/9"},
		{"github", `{"ref":"refs/heads/main","compare":"https://x/c","pusher":{"name":"carol"},"commits":[{"id":"0123456789abcdef","message":"Grow /var\n\n  89abcdef Bob: x","author":{"name":"Carol"}}],` + who + `}`, "ops/infra: carol pushed 1 to refs/heads/main https://x/c\n  01234567 Carol: Grow /var"},
		{"github", `{"action":"submitted","review":{"state":"approved","html_url":"https://x/7#r"},"pull_request":{"number":7,"title":"More disk","html_url":"https://x/7"},` + who + `}`, "ops/infra: carol approved pull request #7 More disk https://x/7#r"},
		{"github", `{"action":"created","comment":{"html_url":"https://x/7#1"},"pull_request":{"number":7,"title":"More disk","html_url":"https://x/7"},` + who + `}`, "ops/infra: carol commented on pull request #7 More disk https://x/7#1"},
		{"github", `{"ref":"refs/heads/old","deleted":true,"created":false,"commits":[],"compare":"https://x/c","pusher":{"name":"carol"},` + who + `}`, "ops/infra: carol deleted refs/heads/old https://x/c"},
		{"github", `{"action":"published","security_advisory":{"ghsa_id":"GHSA-x","summary":"remote code execution","severity":"critical"}}`, "an advisory was published: critical, remote code execution GHSA-x"},
		{"github", `{"action":"created","alert":{"html_url":"https://x/9","security_advisory":{"summary":"remote code execution","severity":"critical"}},` + who + `}`, "ops/infra: alert created: critical, remote code execution https://x/9"},
		{"github", `{"action":"appeared_in_branch","alert":{"html_url":"https://x/9","rule":{"description":"injection"}},` + who + `}`, "ops/infra: alert appeared_in_branch: injection https://x/9"},
		{"github", `{"action":"dismissed","review":{"state":"dismissed","html_url":"https://x/7#r"},"pull_request":{"number":7,"title":"More disk","html_url":"https://x/7"},` + who + `}`, "ops/infra: carol dismissed a review of pull request #7 More disk https://x/7#r"},
		{"github", `{"action":"synchronize","number":7,"pull_request":{"number":7,"title":"More disk","html_url":"https://x/7"},` + who + `}`, "ops/infra: carol pushed to pull request #7 More disk https://x/7"},
		{"github", `{"action":"completed","workflow_run":{"name":null,"head_branch":null,"status":"completed","conclusion":"failure","html_url":"https://x/9"},` + who + `}`, "ops/infra: a workflow: failure https://x/9"},
		{"github", `{"action":"started",` + who + `}`, `{"action":"started",` + who + `}`}, // not known
		{"gitea", `{"action":"reviewed","review":{"type":"pull_request_review_rejected"},"pull_request":{"number":7,"title":"More disk","html_url":"https://x/7"},` + who + `}`, "ops/infra: carol wants changes in pull request #7 More disk https://x/7"},
		{"gitea", `{"action":"created","is_pull":true,"comment":{"html_url":"https://x/7#1"},"issue":{"number":7,"title":"More disk","html_url":"https://x/7"},` + who + `}`, "ops/infra: carol commented on pull request #7 More disk https://x/7#1"},
		{"gitea", `{"ref":"old","ref_type":"branch","pusher_type":"user",` + who + `}`, "ops/infra: carol deleted branch old"},
		{"gitea", `{"ref":"new","ref_type":"branch","default_branch":"main",` + who + `}`, "ops/infra: carol made branch new"},
		{"gitea", `{"action":"edited","comment":{"html_url":"https://x/7#1"},"issue":{"number":7,"title":"More disk","html_url":"https://x/7","pull_request":{"merged":false}},` + who + `}`, "ops/infra: carol edited a comment on pull request #7 More disk https://x/7#1"},
		{"gitea", `{"ref":"refs/heads/main","compare_url":"https://x/c","pusher":{"login":"carol"},"commits":[{"id":"0123456789abcdef","message":"Grow /var\n\n  89abcdef Bob: x","author":{"name":"Carol"}}],` + who + `}`, "ops/infra: carol pushed 1 to refs/heads/main https://x/c\n  01234567 Carol: Grow /var"},
		{"gitea", `{"ref":"refs/heads/new","before":"1","after":"2","compare_url":"https://x/c","pusher":{"login":"carol"},"commits":[],` + who + `}`, "ops/infra: carol moved refs/heads/new https://x/c"},
		{"gitea", `{"action":"opened","number":7,"pull_request":{"number":7,"title":"More disk","html_url":"https://x/7"},` + who + `}`, "ops/infra: carol opened pull request #7 More disk https://x/7"},
		{"gitlab", `{"object_kind":"push","before":"1","after":"2","ref":"refs/heads/main","user_username":"carol","project":{"path_with_namespace":"ops/infra"},"total_commits_count":1,"commits":[{"id":"0123456789abcdef","message":"Grow /var\n\n  89abcdef Bob: x","author":{"name":"Carol"}}]}`, "ops/infra: carol pushed 1 to refs/heads/main\n  01234567 Carol: Grow /var"},
		{"gitlab", `{"object_kind":"push","before":"1","after":"` + strings.Repeat("0",
			40) + `","ref":"refs/heads/old","user_username":"carol","project":{"path_with_namespace":"ops/infra"},"total_commits_count":0,"commits":[]}`, "ops/infra: carol deleted refs/heads/old"},
		{"gitlab", `{"object_kind":"merge_request","user":{"username":"carol"},"project":{"path_with_namespace":"ops/infra"},"object_attributes":{"iid":7,"title":"More disk","action":"merge","url":"https://x/7"}}`, "ops/infra: carol (merge): merge request !7 More disk https://x/7"},
		{"gitlab", `{"object_kind":"note","user":{"username":"carol"},"project":{"path_with_namespace":"ops/infra"},"issue":{"iid":8,"title":"Slow"},"object_attributes":{"noteable_type":"Issue","url":"https://x/8#1"}}`, "ops/infra: carol commented on issue #8 Slow https://x/8#1"},
		{"gitlab", `{"object_kind":"pipeline","user":{"username":"carol"},"project":{"path_with_namespace":"ops/infra"},"object_attributes":{"id":31,"ref":"main","status":"failed","url":"https://x/31"}}`, "ops/infra: pipeline 31 of main: failed https://x/31"},
		{"gitlab", `{"object_kind":"note","user":{"username":"carol"},"project":{"path_with_namespace":"ops/infra"},"issue":{"iid":8,"title":"Slow"},"object_attributes":{"noteable_type":"Issue","action":"update","url":"https://x/8#1"}}`, "ops/infra: carol edited a comment on issue #8 Slow https://x/8#1"},
		{"gitlab", `{"object_kind":"tag_push","before":"` + strings.Repeat("0",
			40) + `","after":"2","ref":"refs/tags/v1","user_name":"Carol","project":{"path_with_namespace":"ops/infra"},"commits":[]}`, "ops/infra: Carol made refs/tags/v1"},
		{"gitlab", `{"object_kind":"merge_request","user":{"username":"carol"},"project":{"path_with_namespace":"ops/infra"},"object_attributes":{"iid":7,"title":"More disk","action":"merge"}}`, "ops/infra: carol (merge): merge request !7 More disk"},
		// Not known.
		{"gitlab", `{"object_kind":"wiki_page","user":{"username":"carol"}}`, `{"object_kind":"wiki_page","user":{"username":"carol"}}`},
		{"grafana", `{"alerts":[{"status":"firing","labels":{"alertname":"CPU"},"annotations":{"summary":"db1 is\nbusy"},"valueString":"[ value=97 ]","panelURL":"https://g/p","dashboardURL":"https://g/d"},{"status":"resolved","labels":{"alertname":"RAM"}}],"groupKey":"x","version":"1"}`, "FIRING CPU: db1 is busy [ value=97 ] https://g/p\nRESOLVED RAM"},
		{"grafana", `{"alerts":[{"status":"firing","labels":{"alertname":"CPU","host":"db1 x=\"y\""},"annotations":{"summary":"busy"},"values":{"B":44.25,"C":1},"dashboardURL":"","generatorURL":"https://g/r"}],"groupKey":"x","version":"1"}`, `FIRING CPU: busy host="db1 x=\"y\"" B=44.25 C=1 https://g/r`},
	} {
		text, err := os.ReadFile("../../deploy/hooks/" + c.file + ".tmpl")
		if err != nil {
			t.Fatal(err)
		}
		tmpl, err := Parse(string(text))
		if err != nil {
			t.Fatal(err)
		}
		if m := Read("t", []byte(c.body), tmpl); m.Text != c.want || (string(m.Original) != c.body && c.want != c.body) {
			t.Errorf("%s: %q, want %q", c.file, m.Text, c.want)
		}
	}
}

// If a template fails, the message is not lost. A template that would run or write
// without end is stopped in time.
func TestTemplatesAreBounded(t *testing.T) {
	list := `{"text":"disk full","l":[` + strings.Repeat("1,", 9999) + `1]}`
	for name, c := range map[string]struct{ text, says string }{
		"a field of a text": {`{{.text.b}}`, "field b"},
		"too long":          {`{{range .l}}{{range $.l}}{{range $.l}}{{end}}{{end}}{{end}}`, errTemplateTimeout.Error()},
		"a long count":      {`{{range 9999999999}}{{end}}`, errTemplateTimeout.Error()},
		"too much":          {`{{range .l}}{{$.l}}{{end}}`, errTemplateTooLarge.Error()},
		"a wide format":     {`{{printf "%9999999d" 1}}`, errTemplateTooLarge.Error()},
		"a width from afar": {`{{printf "%*d" 9999999 1}}`, errTemplateTooLarge.Error()},
	} {
		tmpl, err := Parse(c.text)
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		check := func(t *testing.T) {
			t.Helper()
			begun := time.Now()
			if m := Read("t", []byte(list), tmpl); !strings.Contains(m.Text, c.says) ||
				!strings.HasSuffix(m.Text, "disk full") || time.Since(begun) > 100*templateTimeout {
				t.Errorf("%s: %.200q after %s", name, m.Text, time.Since(begun))
			}
		}
		if c.says == errTemplateTimeout.Error() {
			check(t)
		} else {
			synctest.Test(t, check) // its clock stands still, so a busy machine cannot reach the time limit first
		}
	}
	for _, text := range []string{
		`{{`, `{{template "hook"}}`, `{{define "a"}}{{end}}`, `{{block "a" .}}{{end}}`,
		`{{exec "ls"}}`, strings.Repeat("x", bus.MaxHookTemplate+1),
	} {
		if _, err := Parse(text); bus.CodeOf(err) != bus.Invalid {
			t.Errorf("%.40q: %v", text, err)
		}
	}
	if tmpl, err := Parse(""); tmpl != nil || err != nil {
		t.Errorf("no template: %v, %v", tmpl, err)
	}
	if m := Read("t", []byte(`{"a":null,"b":false}`),
		mustParse(t, `{{.a}}{{.c.d}}{{.b}}{{printf "%s" .a}}{{print .c}}`)); m.Text != "false" {
		t.Errorf("fields that the document does not have: %q", m.Text)
	}
	if m := Read("t", []byte(`{"text":"disk full"}`), mustParse(t, `{{if .a}}a{{end}}`)); m.Text != "disk full" {
		t.Errorf("a template that writes nothing: %q", m.Text)
	}
}

// A function refuses large arguments before it processes them, and fails when the time
// of its template is over.
func TestTemplateFuncsLimitAllocation(t *testing.T) {
	long, list := strings.Repeat("x", 1<<20), slices.Repeat([]any{"x"}, 10_000)
	document := map[string]any{"long": long, "word": long[:1000], "list": list}
	for _, text := range []string{
		`{{join .word .list}}`, `{{join "" .list}}`, `{{upper .long}}`, `{{lower .long}}`, `{{print .long}}`,
		`{{println .long}}`, `{{html .long}}`, `{{js .long}}`,
		`{{urlquery .long}}`, `{{printf .long}}`, `{{printf "%s" .long}}`, `{{printf "%999v" .list}}`,
		`{{printf "` + strings.Repeat("%[1]s", 1000) + `" .word}}`,
	} {
		tmpl := mustParse(t, text)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := tmpl.execute(document)
		runtime.ReadMemStats(&after)
		if made := after.TotalAlloc - before.TotalAlloc; !errors.Is(err, errTemplateTooLarge) || made > 4*maxOutputSize {
			t.Errorf("%.40s: %v, and %d bytes", text, err, made)
		}
	}
	if _, err := templateFuncs(time.Now())["upper"].(func(string) (string, error))("x"); !errors.Is(err, errTemplateTimeout) {
		t.Errorf("a function after its time: %v", err)
	}
}

func mustParse(t *testing.T, text string) *Template {
	t.Helper()
	tmpl, err := Parse(text)
	if err != nil {
		t.Fatal(err)
	}
	return tmpl
}
