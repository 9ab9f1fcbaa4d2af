<?xml version="1.0" encoding="UTF-8"?>
<DescribeInstancesResponse xmlns="http://ec2.amazonaws.com/doc/2016-11-15/">
  <reservationSet><item><instancesSet><item>
    <instanceId>INSTANCE</instanceId>
    <groupSet><item><groupId>sg-1</groupId><groupName>web</groupName></item></groupSet>
    <rootDeviceType>ebs</rootDeviceType>
    <rootDeviceName>/dev/xvda</rootDeviceName>
    <blockDeviceMapping><item><deviceName>/dev/xvda</deviceName><ebs><attachTime>2026-01-01T10:MINUTE:01.000Z</attachTime></ebs></item></blockDeviceMapping>
    <tagSet><item><key>team</key><value>R&amp;D</value></item></tagSet>
    <networkInterfaceSet><item>
      <groupSet><item><groupId>sg-2</groupId><groupName>interface</groupName></item></groupSet>
      <attachment><deviceIndex>0</deviceIndex><attachTime>2026-01-01T10:00:00.000Z</attachTime></attachment>
    </item></networkInterfaceSet>
    <iamInstanceProfile><arn>arn:aws:iam::111111111111:instance-profile/path/web</arn></iamInstanceProfile>
  </item></instancesSet></item></reservationSet>
</DescribeInstancesResponse>
