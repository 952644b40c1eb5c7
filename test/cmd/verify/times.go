package main

import (
	"fmt"
	"maps"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
)

// timesFile holds the measured times of the jobs, from the root of the repository.
const timesFile = "test/times.txt"

const timesHeader = `# The seconds that each job took on two cores, and the CPU seconds that it used ("-" if unknown). They decide how many
# jobs run at once, and whether make verify and make test-full fit their budgets. To update them, add TIMES=1 to either
# target or to make soak, on an idle machine.
`

// These figures are typical, and stand in for those that haven't been measured.
const (
	typicalLoad      = 280
	typicalTime      = 130 * time.Second
	typicalFleetTime = 7 * time.Minute
)

// measurement is what one run of a job cost.
type measurement struct {
	elapsed time.Duration
	cpu     time.Duration // 0: unknown
}

// load returns the average CPU use, in thousandths of a core.
func (m measurement) load() int {
	if m.cpu == 0 {
		return typicalLoad
	}
	return int(oneCore * m.cpu / m.elapsed)
}

// timeTable holds the measurements by job name.
type timeTable map[string]measurement

// of returns a job's measurement, or a typical one if it has none.
func (table timeTable) of(j job) measurement {
	if m, ok := table[j.name]; ok {
		return m
	}
	if j.area() == "fleet" {
		return measurement{elapsed: typicalFleetTime}
	}
	return measurement{elapsed: typicalTime}
}

// countUnmeasured returns how many of the jobs have no measured CPU time.
func (table timeTable) countUnmeasured(jobs []job) (count int) {
	for _, j := range jobs {
		if table[j.name].cpu == 0 {
			count++
		}
	}
	return count
}

// readTimes reads the table from a file. It leaves out the rows of jobs that no longer exist.
func readTimes(file string, all []job) (timeTable, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}

	table := timeTable{}
	for i, line := range strings.Split(string(text), "\n") {
		fields := fieldsOf(line)
		if len(fields) == 0 {
			continue
		}
		m, ok := parseMeasurement(fields)
		if !ok {
			return nil, fmt.Errorf(`%s:%d: want "SECONDS CPU-SECONDS JOB"`, timesFile, i+1)
		}
		if slices.ContainsFunc(all, func(j job) bool { return j.name == fields[2] }) {
			table[fields[2]] = m
		}
	}
	return table, nil
}

func parseMeasurement(fields []string) (m measurement, ok bool) {
	if len(fields) != 3 {
		return m, false
	}
	m.elapsed, m.cpu = parseSeconds(fields[0]), parseSeconds(fields[1])
	return m, m.elapsed > 0 && (m.cpu > 0 || fields[1] == "-")
}

// parseSeconds returns 0 if text is not a whole number.
func parseSeconds(text string) time.Duration {
	seconds, err := strconv.ParseUint(text, 10, 32)
	if err != nil {
		return 0
	}
	return time.Duration(seconds) * time.Second
}

// update takes the times of each job's last pass. It ignores failures, which may have ended early or hung.
func (table timeTable) update(jobs []job, h *history) {
	roundUp := func(seconds float64) time.Duration { return time.Duration(math.Ceil(seconds)) * time.Second }
	for _, j := range jobs {
		if pass := h.lastPass(j); pass.Status != pending {
			table[j.name] = measurement{elapsed: roundUp(max(1, pass.Seconds)), cpu: roundUp(pass.CPUSeconds)}
		}
	}
}

func (table timeTable) write(file string) error {
	text := []byte(timesHeader)
	for _, name := range slices.Sorted(maps.Keys(table)) {
		m, cpu := table[name], "-"
		if m.cpu > 0 {
			cpu = fmt.Sprintf("%.0f", m.cpu.Seconds())
		}
		text = fmt.Appendf(text, "%4.0f %4s %s\n", m.elapsed.Seconds(), cpu, name)
	}
	return os.WriteFile(file, text, 0o600)
}
