package main

import (
	"net/http"
	"os"

	"github.com/prometheus/client_golang/prometheus"
)

type base struct {
	Name string `json:"name"`
}

type view struct {
	base
	Tags  []string `json:"tags,omitempty"`
	Inner *struct {
		Size int `json:"size"`
	} `json:"inner,omitempty"`
	Secret string `json:"-"`
}

func (view) Table() {}

func main() {
	desc := func(name string, labels ...string) { prometheus.NewDesc("sample_"+name, "", labels, nil) }
	desc("reads", "volume", "op")
	desc("writes")
	prometheus.NewCounterVec(prometheus.CounterOpts{Name: "sample_retries"}, []string{"reason"})
	http.NewServeMux().Handle("GET /sample", nil)
	os.Getenv("AWS_SAMPLE")
}
