package main

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"
)

const (
	// timesFile has measurements for a clone that has no results yet. Its path is from the root of the repository.
	timesFile   = "test/cmd/verify/times.txt"
	timesHeader = "# Measured passes: job, seconds, processor seconds (0: not measured). make verify TIMES=1 rewrites this file.\n"

	// firstGuess is the time of a job if nothing at all is measured.
	firstGuess = 2 * time.Minute
	// usableLoad is the part of the processors up to which test/cluster/scheduler.go admits tests.
	usableLoad = 0.75
)

type measurement struct{ seconds, cpuSeconds float64 }

// measurements has the times of jobs, by name.
type measurements map[string]measurement

func readMeasurements(file string) (measurements, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	all := measurements{}
	for line := range strings.Lines(string(text)) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		var name string
		var m measurement
		if _, err := fmt.Sscan(line, &name, &m.seconds, &m.cpuSeconds); err != nil {
			return nil, fmt.Errorf("%s: %q: %w", file, strings.TrimSpace(line), err)
		}
		all[name] = m
	}
	return all, nil
}

// write stores the measurements of these jobs, and so drops those of tests that are gone.
func (m measurements) write(file string, jobs []job) error {
	text := []byte(timesHeader)
	for _, name := range slices.Sorted(maps.Keys(m)) {
		if slices.ContainsFunc(jobs, func(j job) bool { return j.name == name }) {
			text = fmt.Appendf(text, "%s %.0f %.0f\n", name, m[name].seconds, m[name].cpuSeconds)
		}
	}
	return os.WriteFile(file, text, 0o600)
}

// complete returns a time for each of the jobs. A job without a measurement gets the average time and processor time.
// The hours of soak tests would distort that average, so only short jobs count for it.
func (m measurements) complete(jobs []job) measurements {
	var count, seconds float64
	var withCPU measurement
	for _, one := range m {
		if one.seconds > jobTimeout.Seconds() {
			continue
		}
		count++
		seconds += one.seconds
		if one.cpuSeconds > 0 {
			withCPU.seconds += one.seconds
			withCPU.cpuSeconds += one.cpuSeconds
		}
	}
	average := firstGuess.Seconds()
	if count > 0 {
		average = seconds / count
	}
	all := measurements{}
	for _, j := range jobs {
		one, isMeasured := m[j.name]
		if !isMeasured {
			one.seconds = average
		}
		if one.cpuSeconds == 0 && withCPU.seconds > 0 {
			one.cpuSeconds = one.seconds * withCPU.cpuSeconds / withCPU.seconds
		}
		all[j.name] = one
	}
	return all
}

// measurements returns the times measured on this machine, and for all other jobs the times recorded in the repository.
func (r *runner) measurements() measurements {
	all := measurements{}
	maps.Copy(all, r.recorded)
	maps.Copy(all, r.history.measurements())
	return all
}

// estimate is how long some jobs will take.
type estimate struct {
	shared, alone           time.Duration
	unmeasured              time.Duration // what a job without a measurement counts as
	aloneJobs, measuredJobs int
}

func (e estimate) total() time.Duration { return e.shared + e.alone }

// estimate returns the time that is left for jobs, of which some may have started. Measurements leave out the wait for
// the scheduler. The estimate accounts for that wait once, through the time that the processors need for all the work.
func (r *runner) estimate(jobs []job, started map[job]time.Time) estimate {
	var e estimate
	var sum, cpu, longest, serial, alone float64 // seconds
	measured := r.measurements()
	times := measured.complete(jobs)
	for _, j := range jobs {
		m := times[j.name]
		if _, ok := measured[j.name]; ok {
			e.measuredJobs++
		} else {
			e.unmeasured = time.Duration(m.seconds * float64(time.Second))
		}
		if since, ok := started[j]; ok && m.seconds > 0 {
			left := max(0, 1-time.Since(since).Seconds()/m.seconds)
			m = measurement{left * m.seconds, left * m.cpuSeconds}
		}
		if j.alone {
			e.aloneJobs++
			alone += m.seconds
			continue
		}
		if j.serial {
			serial += m.seconds
		}
		sum += m.seconds
		cpu += m.cpuSeconds
		longest = max(longest, m.seconds)
	}
	byProcessors := cpu / (usableLoad * float64(r.processors))
	e.shared = time.Duration(max(sum/float64(r.parallel), byProcessors, longest, serial) * float64(time.Second))
	e.alone = time.Duration(alone * float64(time.Second))
	return e
}
