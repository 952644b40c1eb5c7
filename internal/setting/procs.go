package setting

import "runtime"

// LimitMaxProcs limits a service to half of the CPUs, unless GOMAXPROCS is set. A request passes through several
// goroutines. At each step Go wakes another thread if a CPU is idle; that thread finds no work and sleeps again. This
// costs 5 % of the CPU time of an accepted login, 14 % of a denied one, and 25 % of an idle service. Half of the CPUs
// is enough, because nats-server needs several times as much time for a request as the services do.
func LimitMaxProcs(getenv func(string) string) {
	if getenv("GOMAXPROCS") == "" {
		runtime.GOMAXPROCS(max(1, runtime.GOMAXPROCS(0)/2))
	}
}
