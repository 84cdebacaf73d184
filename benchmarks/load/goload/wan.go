package main

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"
)

var siteCount = flag.Int("sites", 3, "number of sites")

const routerQueue = 100 * time.Millisecond // a packet that would wait longer is dropped

type quality struct{ delayMs, mbit, loss float64 }

type packet struct {
	due  time.Time
	data []byte
}

type cable struct {
	quality   atomic.Pointer[quality]
	busyUntil time.Time
	packets   chan packet
}

func (c *cable) send(data []byte) {
	q, now := c.quality.Load(), time.Now()
	if q == nil || rand.Float64() < q.loss || c.busyUntil.Sub(now) > routerQueue {
		return
	}
	if c.busyUntil.Before(now) {
		c.busyUntil = now
	}
	c.busyUntil = c.busyUntil.Add(time.Duration(float64(len(data)) * 8000 / q.mbit))
	c.packets <- packet{c.busyUntil.Add(time.Duration(q.delayMs * 1e6)), append([]byte(nil), data...)}
}

func (c *cable) deliver(device int) {
	for p := range c.packets {
		sleepPrecisely(p.due)
		syscall.Write(device, p.data)
	}
}

// sleepPrecisely is precise, whereas time.Sleep rounds up to a millisecond.
func sleepPrecisely(due time.Time) {
	for time.Now().Before(due) {
		rest := syscall.NsecToTimespec(int64(time.Until(due)))
		syscall.Nanosleep(&rest, nil)
	}
}

func openDevice(name string) int {
	fd, err := syscall.Open("/dev/net/tun", syscall.O_RDWR, 0)
	check(err)
	request := struct {
		name  [16]byte
		flags uint16
		_     [22]byte
	}{flags: syscall.IFF_TUN | syscall.IFF_NO_PI}
	copy(request.name[:], name)
	if _, _, errno := syscall.Syscall(syscall.SYS_IOCTL, uintptr(fd), syscall.TUNSETIFF, uintptr(unsafe.Pointer(&request))); errno != 0 {
		check(errno)
	}
	return fd
}

func route(device int, cables []cable) {
	buffer := make([]byte, 65536)
	for {
		n, err := syscall.Read(device, buffer)
		if err != nil && err != syscall.EINTR {
			return
		}
		if to := int(buffer[19]) - 1; n >= 20 && buffer[0]>>4 == 4 && to >= 0 && to < len(cables) {
			cables[to].send(buffer[:n])
		}
	}
}

// runWan carries packets between the devices wan0, wan1, ..., so that TCP's windows and
// retransmissions are real. Site N has the address 10.77.0.(N+1). Each line of the standard input
// sets one direction of a link: FROM TO DELAY_MS MBIT_PER_S LOSS_RATIO. It ends with its input.
func runWan() any {
	sites := *siteCount
	// A goroutine in a blocking system call can keep its processor from the others for 10 ms.
	runtime.GOMAXPROCS(2 * sites * (sites + 1))
	devices, cables := make([]int, sites), make([][]cable, sites)
	for i := range devices {
		devices[i], cables[i] = openDevice(fmt.Sprint("wan", i)), make([]cable, sites)
	}
	for from := range cables {
		for to := range cables[from] {
			cables[from][to].packets = make(chan packet, 1<<16)
			go cables[from][to].deliver(devices[to])
		}
		go route(devices[from], cables[from])
	}
	fmt.Println("ready")
	for {
		var from, to int
		var q quality
		if _, err := fmt.Scan(&from, &to, &q.delayMs, &q.mbit, &q.loss); err != nil {
			return nil
		}
		cables[from][to].quality.Store(&q)
	}
}
