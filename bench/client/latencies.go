// Latency histograms for the whole measurement, and for each of its intervals.
package main

import (
	"math"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

const (
	// Longer latencies count as this.
	latencyMax = time.Hour
	// The percentile curve has this many points for each nine: 90%, 99% and so on.
	pointsPerNine = 10
)

type latencies struct {
	total      *hdrhistogram.Histogram
	byInterval []*hdrhistogram.Histogram
}

func newHistogram(digits int) *hdrhistogram.Histogram {
	return hdrhistogram.New(1, latencyMax.Microseconds(), digits)
}

func percentileMs(histogram *hdrhistogram.Histogram, percent float64) float64 {
	return float64(histogram.ValueAtPercentile(percent)) / 1000
}

// A record belongs to the interval in which it was due.
func (l *latencies) record(sinceStart, latency time.Duration) {
	micros := min(max(latency, 0), latencyMax).Microseconds()
	check(l.total.RecordValue(micros))
	if *reportEvery > 0 {
		index := int(sinceStart / *reportEvery)
		for len(l.byInterval) <= index {
			l.byInterval = append(l.byInterval, newHistogram(2))
		}
		check(l.byInterval[index].RecordValue(micros))
	}
}

func (l *latencies) addTo(report map[string]any, duration time.Duration) {
	if l.total.TotalCount() == 0 {
		return
	}
	for name, percent := range map[string]float64{"p50_ms": 50, "p99_ms": 99, "p999_ms": 99.9} {
		report[name] = percentileMs(l.total, percent)
	}
	if *reportEvery > 0 {
		report["percentiles"] = l.curve()
		report["intervals"] = l.intervals(duration)
	}
}

// It ends at the highest percentile that the number of samples supports.
func (l *latencies) curve() []map[string]float64 {
	points := []map[string]float64{}
	for step := 1.0; step <= pointsPerNine*math.Log10(float64(l.total.TotalCount())); step++ {
		percent := 100 - 100*math.Pow(10, -step/pointsPerNine)
		ms := percentileMs(l.total, percent)
		points = append(points, map[string]float64{"percent": percent, "ms": ms})
	}
	return points
}

// A last interval of less than half the length is left out.
func (l *latencies) intervals(duration time.Duration) []map[string]float64 {
	points := []map[string]float64{}
	for index, histogram := range l.byInterval {
		start := time.Duration(index) * *reportEvery
		if histogram.TotalCount() > 0 && start+*reportEvery/2 <= duration {
			points = append(points, map[string]float64{
				"start_seconds": start.Seconds(),
				"count":         float64(histogram.TotalCount()),
				"p50_ms":        percentileMs(histogram, 50),
				"p99_ms":        percentileMs(histogram, 99),
			})
		}
	}
	return points
}
