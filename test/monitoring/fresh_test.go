package monitoring

import (
	"encoding/json"
	"regexp"
	"strings"
	"testing"
)

// Each query reads a metric over a period, or only while it has a fresh sample. The series of a machine that has died with its
// agent would otherwise count for five minutes.
func TestQueriesUseFreshSamples(t *testing.T) {
	const selector = `(\{[^}]*\})?`
	allowed := regexp.MustCompile(strings.Join([]string{
		`\w*` + selector + `\[\w+\]`,
		`\w*` + selector + ` and present_over_time`,
		`\w+_total` + selector + `( > 0)? and on \(cluster, node, job\) \w+_start_time\w+`, // the count of a young process
		`(?m:^ *#.*)`,
	}, "|"))
	queries := dashboardExpressions(t)
	queries["the rules"] = monitoringFiles(t)["unibus.rules.yml"]
	for where, query := range queries {
		if stale := metricsIn(allowed.ReplaceAllString(query, "")); len(stale) > 0 {
			t.Errorf("%s: %v may be stale; write METRIC and present_over_time(METRIC[65s])", where, stale)
		}
		if strings.Contains(query, "vector(") {
			t.Errorf("%s: vector() has a value without any data", where)
		}
	}
}

// Grafana gives a tile without data the colour of its lowest threshold.
func TestNoTileIsGreenWithoutData(t *testing.T) {
	for file, text := range monitoringFiles(t) {
		var board dashboard
		if json.Unmarshal([]byte(text), &board) != nil { // see TestDashboards
			continue
		}
		for _, p := range board.Panels {
			steps := p.FieldConfig.Defaults.Thresholds.Steps
			isGreen := len(steps) == 0 || steps[0].Color == "green"
			if p.Type == "stat" && (isGreen || p.FieldConfig.Defaults.NoValue == "") {
				t.Errorf("%s: %q looks healthy without data", file, p.Title)
			}
		}
	}
}
