// A worker that beats time. The page's own timers slow down to one a second while its tab is hidden, as it is during a lesson.

onmessage = ({ data: ms }) => setInterval(() => postMessage(null), ms);
