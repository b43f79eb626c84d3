"""Imitates many viewers' pages by their requests: pupils.py URL COUNT SECONDS FILE…

The pupils open URL within SECONDS. Each loads the page's FILEs on up to six connections and leaves those open, as a browser does. It then
asks for a seat as viewer.js does, and reads the video. For each pupil a line is printed: the seat's host or the trouble, and the seconds until then.
A further line `lost …` tells of a stream that has ended, or was silent for 5 s.
"""

import asyncio, json, resource, sys, time, urllib.parse

URL = urllib.parse.urlsplit(sys.argv[1])
COUNT = int(sys.argv[2])
SECONDS = float(sys.argv[3])
FILES = sys.argv[4:]
TRACK = urllib.parse.quote(URL.path.removeprefix('/watch/'), safe='')


class Refused(Exception):
    """An answer other than 200, by the node's error code."""


class Pupil:
    def __init__(self, number):
        self.number = number
        self.cookie = ''
        self.idle = []
        self.connections = asyncio.Semaphore(6)

    async def send(self, path, host=URL.netloc):
        """Returns the connection, and the headers of a response with status 200."""
        is_home = host == URL.netloc
        reader, writer = self.idle.pop() if is_home and self.idle else await asyncio.open_connection(*host.split(':'))
        header = f'cookie: {self.cookie}' if is_home else f'origin: http://{URL.netloc}'
        writer.write(f'GET {path} HTTP/1.1\r\nhost: {host}\r\n{header}\r\n\r\n'.encode())
        status, *lines = (await reader.readuntil(b'\r\n\r\n')).decode().strip().split('\r\n')
        headers = dict(line.split(': ', 1) for line in lines)
        if status.split()[1] != '200':
            body = await reader.readexactly(int(headers['content-length']))
            writer.close()
            raise Refused(json.loads(body)['data']['code'])
        self.cookie = headers.get('set-cookie', self.cookie).split(';')[0]
        return reader, writer, headers

    async def get(self, path):
        async with self.connections:
            reader, writer, headers = await self.send(path)
            body = await reader.readexactly(int(headers['content-length']))
            if headers.get('connection') == 'close':
                writer.close()
            else:
                self.idle.append((reader, writer))
            return body

    async def sit(self):
        """Opens the page. Returns the host of the seat, and the connection once it has brought a fragment."""
        await self.get(f'{URL.path}?{URL.query}')
        await asyncio.gather(*map(self.get, FILES))
        reader, writer, _ = await self.send(f'/v1/tracks/{TRACK}/subscribe?framing=length&from=newest')
        await reader.readexactly(12)
        writer.close()
        seats = json.loads(await self.get(f'/live/{TRACK}.seats?viewer={self.number}&avoid='))['data']['seats']
        host = URL.netloc
        path = f'/live/{TRACK}.mp4?viewer={self.number}'
        if seats and seats[0]['origin'] != f'http://{host}':
            host = seats[0]['origin'].removeprefix('http://')
            path += f'&pass={seats[0]["pass"]}'
        reader, writer, _ = await self.send(path, host)
        await reader.readuntil(b'mdat')
        return host, reader, writer

    async def attend(self):
        await asyncio.sleep(SECONDS * self.number / COUNT)
        begun = time.time()
        try:
            host, reader, _writer = await asyncio.wait_for(self.sit(), 30)
        except Exception as error:
            return print(error if isinstance(error, Refused) else type(error).__name__, time.time() - begun)
        print(host, time.time() - begun)
        try:
            while await asyncio.wait_for(reader.read(1 << 16), 5):
                # Few large reads leave the processors to the nodes.
                await asyncio.sleep(0.2)
        finally:
            print('lost', time.time() - begun)


async def main():
    pupils = [Pupil(number) for number in range(COUNT)]
    await asyncio.gather(*(pupil.attend() for pupil in pupils), return_exceptions=True)


_, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
asyncio.run(main())
