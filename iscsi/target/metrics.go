package target

import (
	"github.com/prometheus/client_golang/prometheus"
)

// metrics are those of the server. The gateway has those of volumes.
type metrics struct {
	logins *prometheus.CounterVec
}

func newMetrics(s *Server, reg prometheus.Registerer) metrics {
	m := metrics{logins: prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "curve_iscsi_logins_total",
		Help: "Logins of initiators, by outcome: ok, refused, or broken off.",
	}, []string{"outcome"})}
	if reg == nil {
		return m
	}
	reg.MustRegister(m.logins,
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "curve_iscsi_sessions", Help: "Sessions of initiators, without those of discovery.",
		}, func() float64 { return float64(len(s.sessions.of(""))) }),
		unitsGauge(s, "active", true),
		unitsGauge(s, "standby", false),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "curve_iscsi_spill_bytes", Help: "Memory for data that initiators sent unasked while there was no room.",
		}, func() float64 { return float64(s.spill.used.Load()) }),
	)
	return m
}

// unitsGauge shows which of several gateways has the volumes. Alert if none has a unit active.
func unitsGauge(s *Server, state string, active bool) prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "curve_iscsi_units", Help: "Logical units that initiators have open here: active, or standby if their commands are forwarded or refused.",
		ConstLabels: prometheus.Labels{"state": state},
	}, func() float64 { return float64(s.units.Count(func(u *unit) bool { return u.Active() == active })) })
}

const (
	loginOK      = "ok"
	loginRefused = "refused"
	loginBroken  = "broken off"
)
